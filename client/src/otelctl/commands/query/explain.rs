//! Renders a query profile as text: the plan, the scan counters and the time per stage.

use bytesize::ByteSize;
use oteld_api::profile::{Counters, LeafCall, LeafProfile, QueryProfile, StageTime};

use crate::output::table::table;

pub(super) fn render(profile: &QueryProfile) -> String {
    let mut sections = plans(&profile.leaves);
    if !profile.leaves.is_empty() {
        sections.extend([counters(profile), leaf_times(&profile.leaves), notes(profile)]);
    }
    let stages = profile
        .stages
        .iter()
        .map(|stage| format!("{} {}", stage.name.replace('_', " "), duration(stage.elapsed_us)));
    sections.push(format!(
        "Front: {}\nTotal: {}, status {}, {} response",
        stages.collect::<Vec<_>>().join(", "),
        duration(profile.elapsed_us),
        profile.status,
        ByteSize(profile.response_bytes)
    ));
    sections.retain(|section| !section.is_empty());
    sections.join("\n\n")
}

/// Renders each distinct plan once, with the nodes that ran it.
fn plans(calls: &[LeafCall]) -> Vec<String> {
    let mut plans: Vec<(&Vec<String>, Vec<&str>)> = Vec::new();
    for call in calls {
        let Some(leaf) = call.profile.as_ref().filter(|leaf| !leaf.plan.is_empty()) else { continue };
        match plans.iter_mut().find(|(plan, _)| **plan == leaf.plan) {
            Some((_, nodes)) => nodes.push(&call.node),
            None => plans.push((&leaf.plan, vec![&call.node])),
        }
    }
    plans
        .iter()
        .map(|(plan, nodes)| format!("Plan on {}:\n  {}", nodes.join(", "), plan.join("\n  ")))
        .collect()
}

fn counters(profile: &QueryProfile) -> String {
    let header = [
        "\nNODE",
        "SEGMENTS\nPRUNED",
        "\nPAGES",
        "PAGES\nPRUNED",
        "PAGES\nSKIPPED",
        "PAGES\nREAD",
        "MEMTABLE\nBATCHES",
        "INDEX\nREAD",
        "DATA\nREAD",
        "ROWS\nSCANNED",
        "ROWS\nMATERIALIZED",
        "PEAK\nMEMORY",
    ];
    let row = |node: &str, counters: &Counters| {
        [
            node.to_owned(),
            format!("{}/{}", counters.segments_pruned, counters.segments),
            counters.pages.to_string(),
            counters.pages_pruned.to_string(),
            counters.pages_skipped().to_string(),
            counters.pages_read.to_string(),
            counters.memtable_batches.to_string(),
            ByteSize(counters.index_bytes).to_string(),
            ByteSize(counters.bytes_scanned).to_string(),
            counters.rows_scanned.to_string(),
            counters.rows_materialized.to_string(),
            ByteSize(counters.peak_memory_bytes).to_string(),
        ]
    };
    let mut table = table(&header, &Vec::from_iter(1..header.len()));
    let calls = profile.leaves.iter();
    table.add_rows(calls.filter_map(|call| Some(row(&call.node, &call.profile.as_ref()?.counters))));
    table.add_row(row("all", &profile.totals)).trim_fmt()
}

/// Renders one row per leaf call, with a column for each stage and for each scan phase that took any time.
fn leaf_times(calls: &[LeafCall]) -> String {
    fn times(leaf: &LeafProfile) -> impl Iterator<Item = &StageTime> {
        leaf.stages.iter().chain(leaf.phases.iter().filter(|phase| phase.elapsed_us > 0))
    }
    let mut names = Vec::new();
    for time in calls.iter().flat_map(|call| &call.profile).flat_map(times) {
        if !names.contains(&&time.name) {
            names.push(&time.name);
        }
    }
    let titles: Vec<_> = names.iter().map(|name| name.replace('_', " ").to_uppercase()).collect();
    let mut header = vec!["NODE", "SHARDS", "TOTAL"];
    header.extend(titles.iter().map(String::as_str));
    let mut table = table(&header, &Vec::from_iter(1..header.len()));
    for call in calls {
        let mut row = vec![call.node.clone(), call.shards.to_string(), duration(call.elapsed_us)];
        row.extend(names.iter().map(|name| {
            let time = call.profile.iter().flat_map(times).find(|time| time.name == **name);
            time.map_or("-".to_owned(), |time| duration(time.elapsed_us))
        }));
        table.add_row(row);
    }
    table.trim_fmt()
}

/// Lists the leaf calls that failed or have no profile.
fn notes(profile: &QueryProfile) -> String {
    let notes = profile.leaves.iter().filter_map(|call| match (&call.error, &call.profile) {
        (Some(error), _) => Some(format!("{}: {error}", call.node)),
        (None, None) => Some(format!("{}: no profile", call.node)),
        (None, Some(_)) => None,
    });
    let omitted = profile.leaves_omitted;
    let omitted = (omitted > 0).then(|| format!("{omitted} more requests to storage nodes are not listed"));
    notes.chain(omitted).collect::<Vec<_>>().join("\n")
}

fn duration(elapsed_us: u64) -> String {
    match elapsed_us {
        0..1_000_000 => format!("{:.1} ms", elapsed_us as f64 / 1e3),
        _ => format!("{:.2} s", elapsed_us as f64 / 1e6),
    }
}
