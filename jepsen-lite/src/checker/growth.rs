//! Checks the part of guarantee P9 that concerns long runs: under constant load, a node's resources do not grow.
//!
//! Compares the medians of the third and the fourth quarter of the run, which in two hours have the same kinds of faults.
//! Caches fill during the first half.
//! A restart would hide a leak, so only the nodes that no fault stops are checked.

use std::collections::BTreeMap;

use super::{CheckContext, Guarantee, Violations};
use crate::history::event::{Event, Sample};

/// In a shorter run, the caches are still filling, so growth is only reported.
const JUDGED_RUN_US_MIN: u64 = 3_600_000_000;

const GROWTH_PERCENT_MAX: u64 = 10;

struct Resource {
    name: &'static str,
    of: fn(&Sample) -> u64,
    /// Growth of up to this amount is noise, even if it is a large share.
    noise: u64,
}

const RESOURCES: [Resource; 4] = [
    Resource { name: "resident MiB", of: |sample| sample.resident_bytes >> 20, noise: 8 },
    Resource { name: "open files", of: |sample| sample.usage.open_files, noise: 4 },
    Resource { name: "threads", of: |sample| sample.usage.threads, noise: 3 },
    Resource { name: "KiB of metadata", of: |sample| sample.usage.metadata_bytes >> 10, noise: 1024 },
];

/// The medians of one resource of a node in the third and the fourth quarter.
#[derive(Clone, Debug)]
pub(crate) struct Trend {
    pub(crate) node: String,
    pub(crate) resource: &'static str,
    pub(crate) before: u64,
    pub(crate) after: u64,
}

#[derive(Default)]
pub(crate) struct Growth {
    /// The time and the [`RESOURCES`] of each sample, by node.
    samples: BTreeMap<String, Vec<(u64, [u64; RESOURCES.len()])>>,
    /// The end of the workload.
    end_us: u64,
}

impl Growth {
    pub(crate) fn event(&mut self, event: &Event, scene: &CheckContext) {
        match event {
            Event::Sample(sample) if scene.start.steady_nodes.contains(&sample.node) => {
                let values = RESOURCES.each_ref().map(|resource| (resource.of)(sample));
                self.samples.entry(sample.node.clone()).or_default().push((sample.at_us, values));
            }
            Event::Healing(moment) => self.end_us = moment.at_us,
            _ => {}
        }
    }

    pub(crate) fn finish(
        self,
        scene: &CheckContext,
        found: &mut Violations,
        undecided: &mut Vec<String>,
    ) -> Vec<Trend> {
        let mut trends = Vec::new();
        for node in &scene.start.steady_nodes {
            for (index, resource) in RESOURCES.iter().enumerate() {
                let [Some(before), Some(after)] = [2, 3].map(|quarter| self.median(node, index, quarter))
                else {
                    undecided.push(format!("the resources of {node} were not sampled in the second half"));
                    break;
                };
                let allowed = resource.noise.max(before * GROWTH_PERCENT_MAX / 100);
                if self.end_us >= JUDGED_RUN_US_MIN && after > before + allowed {
                    let what = format!(
                        "the {} of {node} grew from {before} to {after} in the second half",
                        resource.name
                    );
                    found.add(Guarantee::P9, self.end_us, what, None);
                }
                trends.push(Trend { node: node.clone(), resource: resource.name, before, after });
            }
        }
        trends
    }

    /// Returns the median of a resource in one quarter of the workload, counted from 0.
    fn median(&self, node: &str, resource: usize, quarter: u64) -> Option<u64> {
        let times = self.end_us * quarter / 4..self.end_us * (quarter + 1) / 4;
        let samples = self.samples.get(node).into_iter().flatten().filter(|(at_us, _)| times.contains(at_us));
        let mut values = Vec::from_iter(samples.map(|(_, values)| values[resource]));
        values.sort_unstable();
        values.get(values.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Checkers;
    use super::*;
    use crate::history::event::{Moment, Start, Usage};

    const MINUTE_US: u64 = 60_000_000;

    fn violations(minutes: u64, node: &str, open_files: fn(u64) -> u64) -> Vec<String> {
        let mut checkers = Checkers::new(&Start { steady_nodes: vec!["a".to_owned()], ..Start::default() });
        for minute in 0..minutes {
            let usage = Usage { open_files: open_files(minute), ..Usage::default() };
            let sample =
                Sample { at_us: minute * MINUTE_US, node: node.to_owned(), usage, ..Sample::default() };
            checkers.event(&Event::Sample(sample));
        }
        checkers.event(&Event::Healing(Moment { at_us: minutes * MINUTE_US }));
        checkers.finish().into_iter().map(|violation| violation.what).collect()
    }

    #[test]
    fn only_lasting_growth_in_the_second_half_is_a_violation() {
        let leak = |minute| 100 + minute;
        assert_eq!(
            violations(120, "a", leak),
            ["the open files of a grew from 175 to 205 in the second half"]
        );
        let warm_up = |minute: u64| 100 + minute.min(60);
        let spikes = |minute| if minute > 115 { 900 } else { 100 };
        for (minutes, node, usage) in
            [(120, "a", warm_up as fn(u64) -> u64), (120, "a", spikes), (120, "b", leak), (59, "a", leak)]
        {
            assert_eq!(violations(minutes, node, usage), [""; 0]);
        }
    }
}
