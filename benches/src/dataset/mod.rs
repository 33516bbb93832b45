//! Generates the deterministic logs and traces of the search benchmark (`benches/suites/search/`) as OTLP requests.
//!
//! Unlike the templates of [`crate::generate`], every item is distinct, so dictionaries and indexes see
//! production cardinalities. [`metrics`] generates the workload of the metrics benchmark.

mod random;
mod shop;
mod logs;
mod traces;
mod wire;
pub mod metrics;

use crate::pool::mix;
use random::Random;
use shop::SERVICES;
use wire::Message;
use wire::Value::Text;

/// Number of log records, and of traces, that carry the rare values. It does not depend on the dataset size.
const RARE_ITEMS: u64 = 5;
// `benches/suites/search/query.py` searches for these values.
const RARE_WORD: &str = "quetzalcoatl";
const RARE_REQUEST_ID: &str = "7c9e6679-7425-40de-a44b-e07fc1f90ae7";
const RARE_TRACE_ID: u128 = 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736;

const SPANS_PER_TRACE: u64 = 8;
const PODS_PER_SERVICE: usize = 4;
const ITEMS_PER_REQUEST: u64 = 4096;

/// A real log file, replayed as a service in the namespace `real`.
pub struct LogFile {
    pub name: String,
    /// Must not be empty.
    pub lines: Vec<String>,
}

/// The parameters of a dataset. Equal parameters produce equal bytes.
pub struct Dataset {
    pub seed: u64,
    /// Number of log records or spans. Spans are rounded down to whole traces.
    pub items: u64,
    pub start_unix_nano: u64,
    pub duration_ns: u64,
    pub files: Vec<LogFile>,
    /// Share of the log records that come from `files`, if there are any. Rare records are always synthetic.
    pub real_percent: u64,
}

impl Dataset {
    /// Returns encoded `ExportLogsServiceRequest` messages, roughly in time order.
    pub fn logs(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut lines_read = vec![0; self.files.len()];
        self.requests(0, 1, move |index, batch| logs::add(self, index, &mut lines_read, batch))
    }

    /// Returns encoded `ExportTraceServiceRequest` messages, roughly in time order.
    pub fn traces(&self) -> impl Iterator<Item = Vec<u8>> {
        self.traces_after(0)
    }

    /// Same as [`Self::traces`] without the first `skipped` requests, most of which are not generated.
    pub fn traces_after(&self, skipped: usize) -> impl Iterator<Item = Vec<u8>> {
        // A request also has the spans that the previous one held back.
        let first_request = skipped.saturating_sub(1);
        self.requests(first_request, SPANS_PER_TRACE, |index, batch| traces::add(self, index, batch))
            .skip(skipped - first_request)
    }

    fn requests(
        &self,
        first_request: usize,
        items_per_call: u64,
        mut add: impl FnMut(u64, &mut Batch),
    ) -> impl Iterator<Item = Vec<u8>> {
        let calls = self.items / items_per_call;
        let step = ITEMS_PER_REQUEST / items_per_call;
        let mut batch = Batch::new(&self.files);
        (0..calls).step_by(step as usize).skip(first_request).map(move |first| {
            (first..calls.min(first + step)).for_each(|index| add(index, &mut batch));
            // Services export at different times, so the spans of most traces arrive in several requests.
            let is_due = |service: usize| first + step >= calls || service as u64 % 2 == first / step % 2;
            batch.take_request(is_due)
        })
    }

    fn time_unix_nano(&self, index: u64, random: &mut Random) -> u64 {
        let interval_ns = (self.duration_ns / self.items).max(1);
        self.start_unix_nano + index * interval_ns + random.below(interval_ns)
    }
}

/// Numbers the rare items, which are evenly spaced among `count` items. Returns `None` for other items.
fn rare_ordinal(index: u64, count: u64) -> Option<u64> {
    let spacing = count.div_ceil(RARE_ITEMS);
    (index % spacing == spacing / 3).then_some(index / spacing)
}

/// The items that await export, grouped by pod. The envelopes of logs and traces have the same field numbers.
struct Batch {
    resources: Vec<Message>,
    items: Vec<Message>,
}

impl Batch {
    fn new(files: &[LogFile]) -> Batch {
        let synthetic =
            SERVICES.into_iter().zip(["web", "shop", "platform", "backoffice"].into_iter().cycle());
        let services = synthetic.chain(files.iter().map(|file| (file.name.as_str(), "real")));
        let pods = services.flat_map(|service| [service; PODS_PER_SERVICE]).enumerate();
        let resources: Vec<_> = pods.map(|(pod, (name, namespace))| resource(name, namespace, pod)).collect();
        Batch { items: vec![Message::default(); resources.len()], resources }
    }

    fn add(&mut self, service: usize, pod: u64, item: impl FnOnce(&mut Message)) {
        self.items[service * PODS_PER_SERVICE + pod as usize % PODS_PER_SERVICE].nested(2, item);
    }

    /// Encodes and removes the items of the services that satisfy `is_due`.
    fn take_request(&mut self, is_due: impl Fn(usize) -> bool) -> Vec<u8> {
        let mut request = Message::default();
        for (pod, (resource, items)) in self.resources.iter().zip(&mut self.items).enumerate() {
            if items.0.is_empty() || !is_due(pod / PODS_PER_SERVICE) {
                continue;
            }
            request.nested(1, |group| {
                group.bytes(1, &resource.0);
                group.nested(2, |scoped| {
                    scoped.nested(1, |scope| scope.bytes(1, "otelgen"));
                    scoped.0.append(&mut items.0);
                });
            });
        }
        request.0
    }
}

fn resource(service: &str, namespace: &str, pod: usize) -> Message {
    let hash = mix(pod as u64);
    let mut resource = Message::default();
    resource.attributes(
        1,
        &[
            ("service.name", Text(service)),
            ("service.version", Text(&format!("1.{}.0", service.len()))),
            ("k8s.namespace.name", Text(namespace)),
            ("k8s.pod.name", Text(&format!("{service}-{:08x}", hash >> 32))),
            ("k8s.node.name", Text(&format!("node-{:02}", hash % 12))),
            ("deployment.environment.name", Text("production")),
        ],
    );
    resource
}

#[cfg(test)]
mod tests {
    use super::*;
    use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
    use prost::Message as _;
    use std::collections::BTreeSet;

    fn dataset(seed: u64, items: u64) -> Dataset {
        let files = vec![LogFile { name: "sshd".into(), lines: vec!["closed port 52683".into()] }];
        Dataset { seed, items, start_unix_nano: 1 << 60, duration_ns: 1 << 40, files, real_percent: 20 }
    }

    #[test]
    fn the_seed_determines_the_requests() {
        let first = dataset(1, 80);
        let same = dataset(1, 80);
        let other = dataset(2, 80);
        assert!(first.logs().eq(same.logs()) && first.traces().eq(same.traces()));
        assert!(first.logs().ne(other.logs()) && first.traces().ne(other.traces()));
    }

    #[test]
    fn skipping_requests_does_not_change_the_others() {
        let dataset = dataset(1, 4 * ITEMS_PER_REQUEST + 80);
        for skipped in 0..7 {
            assert!(dataset.traces_after(skipped).eq(dataset.traces().skip(skipped)), "{skipped}");
        }
    }

    #[test]
    fn rare_record_count_is_independent_of_dataset_size() {
        for items in [503, 5000] {
            let records: Vec<_> = dataset(1, items)
                .logs()
                .flat_map(|bytes| ExportLogsServiceRequest::decode(&*bytes).expect("protobuf").resource_logs)
                .flat_map(|resource| resource.scope_logs)
                .flat_map(|scope| scope.log_records)
                .collect();
            let rare = records.iter().filter(|record| format!("{:?}", record.body).contains(RARE_WORD));
            assert_eq!((records.len() as u64, rare.count() as u64), (items, RARE_ITEMS));
        }
    }

    #[test]
    fn seven_of_eight_spans_have_a_parent_in_their_trace() {
        let spans: Vec<_> = dataset(1, 800)
            .traces()
            .flat_map(|bytes| ExportTraceServiceRequest::decode(&*bytes).expect("protobuf").resource_spans)
            .flat_map(|resource| resource.scope_spans)
            .flat_map(|scope| scope.spans)
            .collect();
        let ids: BTreeSet<_> = spans.iter().map(|span| (&span.trace_id, &span.span_id)).collect();
        let children = spans.iter().filter(|span| ids.contains(&(&span.trace_id, &span.parent_span_id)));
        assert_eq!((ids.len(), children.count()), (800, 700));
    }
}
