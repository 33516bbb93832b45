//! Workload items. An item's content is derived from `(run, writer, sequence)`, so any item read back can be
//! verified.

pub use oteld_types::Signal;

/// `service.name` of everything that the workload writes.
pub const SERVICE: &str = "jepsen";

/// Number of series or streams (slots) per writer. Item `n` goes to slot `n % SLOTS`.
pub const SLOTS: u64 = 8;

/// Gap between the sequence numbers of consecutive spans of one trace. The gap spreads each trace over
/// several write requests.
pub const TRACE_STRIDE: u64 = 64;

/// Number of spans per trace.
pub const TRACE_SPANS: u64 = 4;

/// Number of writers per tenant. Tenants use the same series, stream and trace ids with different content, so
/// leaks between tenants are detected.
pub const TENANT_WRITERS: u32 = 2;

/// Returns the number and name of a writer's tenant. The default tenant's name is empty.
pub fn tenant_of(writer: u32) -> (u32, String) {
    match writer / TENANT_WRITERS {
        0 => (0, String::new()),
        tenant => (tenant, format!("tenant-{tenant}")),
    }
}

/// Returns the OTLP/HTTP path for `signal`.
pub fn otlp_path(signal: Signal) -> &'static str {
    match signal {
        Signal::Metrics => "/v1/metrics",
        Signal::Logs => "/v1/logs",
        Signal::Traces => "/v1/traces",
    }
}

/// The metric type of one of a writer's series. The delta types expose duplicates: a point stored twice
/// inflates the total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeriesSlot {
    /// A gauge with a value derived from the item.
    Gauge,
    /// A sum metric with delta temporality in which every data point has the value 1.
    Sum,
    /// A delta histogram with one observation derived from the item.
    Histogram,
}

impl SeriesSlot {
    /// Returns the metric type of a writer's series number `slot`, which must be less than [`SLOTS`].
    pub fn of(slot: u64) -> SeriesSlot {
        match slot {
            0..=3 => SeriesSlot::Gauge,
            4 | 5 => SeriesSlot::Sum,
            _ => SeriesSlot::Histogram,
        }
    }
}

/// Identifies a data point, log record or span. Writers own disjoint series, streams and traces, and number
/// their items per signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    pub writer: u32,
    pub sequence: u64,
}

impl Item {
    pub fn slot(self) -> u64 {
        self.sequence % SLOTS
    }

    /// Returns the per-writer number of the trace that contains this item.
    pub fn trace(self) -> u64 {
        let block = self.sequence / (TRACE_STRIDE * TRACE_SPANS);
        block * TRACE_STRIDE + self.sequence % TRACE_STRIDE
    }

    /// Returns the sequence number of a trace's first span. Its other spans follow at intervals of
    /// [`TRACE_STRIDE`].
    pub fn first_of_trace(trace: u64) -> u64 {
        (trace / TRACE_STRIDE) * (TRACE_STRIDE * TRACE_SPANS) + trace % TRACE_STRIDE
    }
}

/// The parameters from which all items of a test run are derived: the seed and the timestamp of the first
/// item. The timestamp is in Unix nanoseconds and must be a whole number of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub seed: u64,
    pub start_unix_nano: u64,
    /// The time between consecutive items of a series, at least 1. PromQL has millisecond resolution.
    pub step_ms: u64,
}

/// Tag mixed into hashes so that an item, a trace and a duplicated log record with the same number hash
/// differently.
#[derive(Clone, Copy)]
enum HashDomain {
    Item = 0,
    Trace = 1,
    Echo = 2,
}

impl Run {
    pub fn step_nanos(self) -> u64 {
        self.step_ms * 1_000_000
    }

    /// Returns the timestamp of the item with this sequence number, in Unix nanoseconds.
    pub fn time_unix_nano(self, sequence: u64) -> u64 {
        self.start_unix_nano + sequence / SLOTS * self.step_nanos()
    }

    /// Returns the `service.instance.id` of a writer's series or stream number `slot`. All tenants use the
    /// same ids.
    pub fn instance(self, writer: u32, slot: u64) -> String {
        format!("writer-{}-{slot}", writer % TENANT_WRITERS)
    }

    /// Parses a tenant's `service.instance.id` into the writer id and the writer's series or stream number.
    pub fn of_instance(self, tenant: u32, instance: &str) -> Option<(u32, u64)> {
        let (number, slot) = instance.strip_prefix("writer-")?.split_once('-')?;
        let number: u32 = number.parse().ok()?;
        let slot: u64 = slot.parse().ok()?;
        let writer = tenant * TENANT_WRITERS + number;
        (number < TENANT_WRITERS && slot < SLOTS && self.instance(writer, slot) == instance)
            .then_some((writer, slot))
    }

    /// Returns the item that `writer` would write to its series number `slot` at the given time, or `None` if
    /// no item has that timestamp.
    pub fn item_at(self, writer: u32, slot: u64, time_unix_nano: u64) -> Option<Item> {
        let since = time_unix_nano.checked_sub(self.start_unix_nano)?;
        let item = Item { writer, sequence: since / self.step_nanos() * SLOTS + slot };
        (since % self.step_nanos() == 0).then_some(item)
    }

    /// Returns the item's pseudo-random gauge value or histogram observation. It fits in 32 bits, so an `f64`
    /// represents it exactly.
    pub fn value(self, item: Item) -> i64 {
        ((self.mix(HashDomain::Item, item.writer, item.sequence) >> 16) & 0xffff_ffff) as i64
    }

    /// Returns a conflicting value for a gauge point: half the item's value.
    pub fn lesser_value(self, item: Item) -> i64 {
        self.value(item) / 2
    }

    /// Returns the expected PromQL sample for `item`, given the series' previous sample `before`. Delta sums
    /// and histogram sums accumulate from the start of the query range. All values are integers below 2^53.
    pub fn sample(self, item: Item, before: f64) -> f64 {
        match SeriesSlot::of(item.slot()) {
            SeriesSlot::Gauge => self.value(item) as f64,
            SeriesSlot::Sum => before + 1.0,
            SeriesSlot::Histogram => before + self.value(item) as f64,
        }
    }

    /// The body of the item's log record.
    pub fn body(self, item: Item) -> String {
        let Item { writer, sequence } = item;
        let check = self.mix(HashDomain::Item, writer, sequence);
        format!("run={} writer={writer} sequence={sequence} check={check:016x}", self.seed)
    }

    /// Returns the body of an echo, a log record sent identically in several requests.
    pub fn echo_body(self, writer: u32, echo: u64) -> String {
        let check = self.mix(HashDomain::Echo, writer, echo);
        format!("run={} writer={writer} echo={echo} check={check:016x}", self.seed)
    }

    /// Parses a log body. Returns `None` if this run could not have written it.
    pub fn of_body(self, body: &str) -> Option<Line> {
        let field = |name: &str| body.split(' ').find_map(|word| word.strip_prefix(name));
        let writer = field("writer=")?.parse().ok()?;
        if let Some(echo) = field("echo=") {
            let echo = echo.parse().ok()?;
            return (self.echo_body(writer, echo) == body).then_some(Line::Echo { writer, echo });
        }
        let item = Item { writer, sequence: field("sequence=")?.parse().ok()? };
        (self.body(item) == body).then_some(Line::Item(item))
    }

    /// Returns the item's trace id and span id, which encode its identity and a checksum.
    pub fn span_ids(self, item: Item) -> ([u8; 16], [u8; 8]) {
        let span = self.mix(HashDomain::Item, item.writer, item.sequence) | 1;
        (self.trace_id(item.writer, item.trace()), span.to_be_bytes())
    }

    /// Returns the id of a writer's trace number `trace`. All tenants use the same ids.
    pub fn trace_id(self, writer: u32, trace: u64) -> [u8; 16] {
        let mut id = [0; 16];
        let writer = writer % TENANT_WRITERS;
        // Set the low bit, because an all-zero id is invalid in OTLP.
        id[..8].copy_from_slice(&(self.mix(HashDomain::Trace, writer, trace) | 1).to_be_bytes());
        id[8..12].copy_from_slice(&writer.to_be_bytes());
        id[12..].copy_from_slice(&(trace as u32).to_be_bytes());
        id
    }

    /// Finds the item with these hexadecimal ids. Returns `None` if this run could not have written it for
    /// `tenant`.
    pub fn of_span(self, tenant: u32, trace_id: &str, span_id: &str) -> Option<Item> {
        let number = |range| u32::from_str_radix(trace_id.get(range)?, 16).ok();
        let trace: u32 = number(24..32)?;
        let number: u32 = number(16..24)?;
        let writer = tenant.checked_mul(TENANT_WRITERS)?.checked_add(number)?;
        let first = Item::first_of_trace(trace.into());
        (0..TRACE_SPANS).map(|place| Item { writer, sequence: first + place * TRACE_STRIDE }).find(|item| {
            let (trace, span) = self.span_ids(*item);
            hex(&trace) == trace_id && hex(&span) == span_id
        })
    }

    /// Hashes the seed, domain, writer and number with SplitMix64.
    fn mix(self, of: HashDomain, writer: u32, number: u64) -> u64 {
        let identity = self.seed ^ (u64::from(writer) << 32) ^ ((of as u64) << 24);
        // Add SplitMix64's increment first, so that no input in use maps to zero, an invalid OTLP id.
        let mut z = identity.wrapping_add(0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(number + 1));
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// The identity parsed from a log line: a regular workload item, or a record deliberately sent in several
/// requests (an echo).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Line {
    Item(Item),
    Echo { writer: u32, echo: u64 },
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: Run = Run { seed: 7, start_unix_nano: 1_767_225_600_000_000_000, step_ms: 1 };

    #[test]
    fn genuine_items_are_recognized_and_forged_ones_rejected() {
        for sequence in [0, 7, 41, 255, 256, 100_000] {
            let item = Item { writer: 3, sequence };
            assert_eq!(RUN.of_body(&RUN.body(item)), Some(Line::Item(item)));
            let (trace, span) = RUN.span_ids(item);
            assert_eq!(RUN.of_span(1, &hex(&trace), &hex(&span)), Some(item));
            let (_, other) = RUN.span_ids(Item { writer: 3, sequence: sequence + 1 });
            assert_eq!(RUN.of_span(1, &hex(&trace), &hex(&other)), None);
            let (same, others) = RUN.span_ids(Item { writer: 1, sequence });
            assert_eq!(
                (same, RUN.of_span(1, &hex(&trace), &hex(&others))),
                (trace, None),
                "another tenant's"
            );
            assert_eq!(RUN.item_at(3, item.slot(), RUN.time_unix_nano(sequence)), Some(item));
        }
        let body = RUN.body(Item { writer: 3, sequence: 41 });
        assert_eq!(RUN.of_body(&body.replace("sequence=41", "sequence=42")), None);
        assert_eq!(Run { seed: 8, ..RUN }.of_body(&body), None);
        assert_eq!(RUN.of_body(&RUN.echo_body(3, 8)), Some(Line::Echo { writer: 3, echo: 8 }));
        assert_eq!(RUN.of_instance(1, "writer-1-7"), Some((3, 7)));
        assert_eq!(RUN.of_instance(1, "writer-1-8"), None);
        assert_eq!(RUN.of_instance(0, "writer-3-7"), None);
    }

    #[test]
    fn traces_take_their_spans_from_far_apart() {
        let items = (0..1024).map(|sequence| Item { writer: 0, sequence });
        let mut traces: std::collections::BTreeMap<u64, Vec<u64>> = Default::default();
        items.for_each(|item| traces.entry(item.trace()).or_default().push(item.sequence));
        assert_eq!(traces.len(), 256);
        for (trace, sequences) in traces {
            let first = Item::first_of_trace(trace);
            assert_eq!(sequences, (0..4).map(|n| first + n * TRACE_STRIDE).collect::<Vec<_>>());
        }
    }

    #[test]
    fn no_two_items_share_an_id() {
        let mut seen = std::collections::BTreeSet::new();
        for (writer, sequence) in (0..8).flat_map(|w| (0..2000).map(move |s| (w, s))) {
            assert!(seen.insert(RUN.span_ids(Item { writer, sequence }).1));
        }
    }
}
