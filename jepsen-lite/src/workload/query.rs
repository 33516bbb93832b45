//! The requests that read items back, over the APIs that Grafana uses.

use std::ops::Range;

use super::item::{Item, Run, SERVICE, SLOTS, Signal, TENANT_WRITERS, hex};
use crate::history::event::{CountOf, Scope};

/// Query result limit, higher than any result of the workload.
const LIMIT: u64 = 10_000_000;

/// Regex that matches the PromQL names of the workload's metrics.
const METRIC_NAMES: &str = "jepsen_items|jepsen_ones|jepsen_sizes_sum";

/// Maximum number of steps into which a count of log records is divided.
const COUNT_STEPS_MAX: u64 = 8;

impl Run {
    /// Returns the URL path and query string that list the items in `scope`. Its sequence number bounds must
    /// be multiples of `SLOTS`. Trace searches (Jaeger API) do not filter by writer.
    pub fn search(self, signal: Signal, scope: &Scope) -> String {
        match signal {
            Signal::Metrics => {
                let selector =
                    format!("{{__name__=~\"{METRIC_NAMES}\"{}}}", writers("instance", &scope.writers));
                self.promql(&selector, scope)
            }
            Signal::Logs => {
                let time = self.window(scope);
                let query = self.log_selector(scope);
                format!(
                    "/loki/api/v1/query_range?query={}&start={}&end={}&limit={LIMIT}&direction=forward",
                    escape(&query),
                    time.start,
                    time.end
                )
            }
            Signal::Traces => {
                let time = self.window(scope);
                format!(
                    "/jaeger/api/traces?service={SERVICE}&limit={LIMIT}&start={}&end={}",
                    time.start / 1000,
                    (time.end - 1) / 1000
                )
            }
        }
    }

    /// Returns the path and query that count the items in `scope` on the server.
    pub fn count(self, of: CountOf, scope: &Scope) -> String {
        let sums = |metric: &str| {
            let selector =
                format!("{metric}{{{}}}", writers("instance", &scope.writers).trim_start_matches(','));
            let (range, time) = self.range(scope);
            // Deltas accumulate from the start of the query range, so the last value is the count.
            let query = format!("sum(last_over_time({selector}{range}))");
            format!("/api/v1/query?query={}&time={time}", escape(&query))
        };
        match of {
            CountOf::Sums => sums("jepsen_ones"),
            CountOf::Histograms => sums("jepsen_sizes_count"),
            CountOf::Lines => {
                // Echoes are counted by the reads that list them.
                let selector = self.log_selector(scope);
                self.count_in_steps(&format!("{selector} != \"echo=\""), scope)
            }
        }
    }

    /// Returns the URL of a range query whose steps together count the records of `log_query` in `scope`. Unlike an instant
    /// query, it uses the front's result cache.
    fn count_in_steps(self, log_query: &str, scope: &Scope) -> String {
        let time = self.window(scope);
        let points = (scope.to - scope.from) / SLOTS;
        let steps = (1..=COUNT_STEPS_MAX).rfind(|steps| points.is_multiple_of(*steps)).unwrap_or(1);
        let width = (time.end - time.start) / steps;
        // Steps at multiples of their width let different queries share the result cache.
        let last = time.end - self.step_nanos();
        let end = last.next_multiple_of(width);
        let start = end - (steps - 1) * width;
        let [width_ms, offset_ms] = [width, end - last].map(|nanos| nanos / 1_000_000);
        let query = escape(&format!("sum(count_over_time({log_query} [{width_ms}ms] offset {offset_ms}ms))"));
        format!("/loki/api/v1/query_range?query={query}&start={start}&end={end}&step={width_ms}ms")
    }

    /// Returns the URL of a LogQL query that counts the log records of that time containing `text`. Used to check whether
    /// a request with a reused idempotency key was stored.
    pub fn count_noise(self, text: &str, time_unix_nano: u64) -> String {
        let query = format!("sum(count_over_time({{service_name=\"unknown_service\"}} |= `{text}` [1s]))");
        // In nanoseconds, with a range that is open on the left.
        format!("/loki/api/v1/query?query={}&time={time_unix_nano}", escape(&query))
    }

    /// Returns the URL of a LogQL query that lists the retention test's log records within `time` (Unix
    /// nanoseconds).
    pub fn aged(self, time: Range<u64>) -> String {
        let query = escape("{service_name=\"unknown_service\"} |= `aged `");
        let Range { start, end } = time;
        format!(
            "/loki/api/v1/query_range?query={query}&start={start}&end={end}&limit={LIMIT}&direction=forward"
        )
    }

    /// Returns the path of a Tempo trace lookup by id.
    pub fn trace_by_id(self, writer: u32, trace: u64) -> String {
        format!("/tempo/api/traces/{}", hex(&self.trace_id(writer, trace)))
    }

    fn promql(self, selector: &str, scope: &Scope) -> String {
        let (range, time) = self.range(scope);
        format!("/api/v1/query?query={}&time={time}", escape(&format!("{selector}{range}")))
    }

    /// Returns the range selector (such as `[64ms]`) and evaluation time that cover exactly the items in
    /// `scope`. Range selectors include their end, so the evaluation time is the last item's timestamp.
    fn range(self, scope: &Scope) -> (String, String) {
        let time = self.window(scope);
        let last_ms = (time.end - self.step_nanos()) / 1_000_000;
        let range = format!("[{}ms]", (time.end - time.start) / 1_000_000);
        (range, format!("{}.{:03}", last_ms / 1000, last_ms % 1000))
    }

    fn log_selector(self, scope: &Scope) -> String {
        format!("{{service_name=\"{SERVICE}\"{}}}", writers("service_instance_id", &scope.writers))
    }

    /// Returns the timestamp range of the items in `scope`, in Unix nanoseconds.
    fn window(self, scope: &Scope) -> Range<u64> {
        assert!(scope.from < scope.to, "cannot query an empty scope: {scope:?}");
        assert!(scope.from.is_multiple_of(SLOTS) && scope.to.is_multiple_of(SLOTS), "{scope:?}");
        self.time_unix_nano(scope.from)..self.time_unix_nano(scope.to)
    }
}

/// Returns the writer and the sequence number range that cover all four spans of a trace.
pub fn trace_scope(writer: u32, trace: u64) -> Scope {
    use super::item::{TRACE_SPANS, TRACE_STRIDE};
    let from = Item::first_of_trace(trace);
    Scope { writers: writer..writer + 1, from, to: from + (TRACE_SPANS - 1) * TRACE_STRIDE + 1 }
}

/// Returns a label matcher, with a leading comma, for a range of writers of one tenant.
fn writers(label: &str, range: &Range<u32>) -> String {
    let names: Vec<String> = range.clone().map(|writer| (writer % TENANT_WRITERS).to_string()).collect();
    format!(",{label}=~\"writer-({})-.*\"", names.join("|"))
}

/// Percent-encodes all but the unreserved characters (RFC 3986, section 2.3).
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len() * 2);
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => escaped.push(byte.into()),
            _ => escaped.push_str(&format!("%{byte:02X}")),
        }
    }
    escaped
}
