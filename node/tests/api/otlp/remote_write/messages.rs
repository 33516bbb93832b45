//! The protobuf messages of remote write, and the conversion of a 1.0 request to 2.0.

use oteld_ingest::decode::RemoteWriteVersion;
use prost::Message;

pub(super) const VERSIONS: [RemoteWriteVersion; 2] = [RemoteWriteVersion::V1, RemoteWriteVersion::V2];
pub(super) const STALE: f64 = f64::from_bits(0x7ff0_0000_0000_0002);

/// Declares messages with one field per line.
macro_rules! messages {
    ($($name:ident { $($field:ident: $type:ty = ($($attribute:tt)*),)* })*) => {$(
        #[derive(Clone, PartialEq, Message)]
        pub(super) struct $name {
            $(#[prost($($attribute)*)] pub(super) $field: $type,)*
        }
    )*};
}

messages! {
    WriteRequest {
        timeseries: Vec<TimeSeries> = (message, repeated, tag = "1"),
        metadata: Vec<Metadata> = (message, repeated, tag = "3"),
    }
    TimeSeries {
        labels: Vec<Label> = (message, repeated, tag = "1"),
        samples: Vec<Sample> = (message, repeated, tag = "2"),
        exemplars: Vec<Exemplar> = (message, repeated, tag = "3"),
        histograms: Vec<Histogram> = (message, repeated, tag = "4"),
    }
    Label {
        name: String = (string, tag = "1"),
        value: String = (string, tag = "2"),
    }
    Sample {
        value: f64 = (double, tag = "1"),
        timestamp: i64 = (int64, tag = "2"),
        start_timestamp: i64 = (int64, tag = "3"),
    }
    Exemplar {
        labels: Vec<Label> = (message, repeated, tag = "1"),
        value: f64 = (double, tag = "2"),
        timestamp: i64 = (int64, tag = "3"),
    }
    Histogram {
        count_int: u64 = (uint64, tag = "1"),
        count_float: f64 = (double, tag = "2"),
        sum: f64 = (double, tag = "3"),
        schema: i32 = (sint32, tag = "4"),
        zero_threshold: f64 = (double, tag = "5"),
        zero_count_int: u64 = (uint64, tag = "6"),
        zero_count_float: f64 = (double, tag = "7"),
        negative_spans: Vec<Span> = (message, repeated, tag = "8"),
        negative_deltas: Vec<i64> = (sint64, repeated, tag = "9"),
        negative_counts: Vec<f64> = (double, repeated, tag = "10"),
        positive_spans: Vec<Span> = (message, repeated, tag = "11"),
        positive_deltas: Vec<i64> = (sint64, repeated, tag = "12"),
        positive_counts: Vec<f64> = (double, repeated, tag = "13"),
        reset_hint: u64 = (uint64, tag = "14"),
        timestamp: i64 = (int64, tag = "15"),
        custom_values: Vec<f64> = (double, repeated, tag = "16"),
        start_timestamp: i64 = (int64, tag = "17"),
    }
    Span {
        offset: i32 = (sint32, tag = "1"),
        length: u32 = (uint32, tag = "2"),
    }
    Metadata {
        type_code: u32 = (uint32, tag = "1"),
        family: String = (string, tag = "2"),
        help: String = (string, tag = "4"),
        unit: String = (string, tag = "5"),
    }
    RequestV2 {
        symbols: Vec<String> = (string, repeated, tag = "4"),
        timeseries: Vec<TimeSeriesV2> = (message, repeated, tag = "5"),
    }
    TimeSeriesV2 {
        labels_refs: Vec<u32> = (uint32, repeated, tag = "1"),
        samples: Vec<Sample> = (message, repeated, tag = "2"),
        histograms: Vec<Histogram> = (message, repeated, tag = "3"),
        exemplars: Vec<ExemplarV2> = (message, repeated, tag = "4"),
        metadata: Option<MetadataV2> = (message, optional, tag = "5"),
        created_timestamp: i64 = (int64, tag = "6"),
    }
    ExemplarV2 {
        labels_refs: Vec<u32> = (uint32, repeated, tag = "1"),
        value: f64 = (double, tag = "2"),
        timestamp: i64 = (int64, tag = "3"),
    }
    MetadataV2 {
        type_code: u32 = (uint32, tag = "1"),
        help_ref: u32 = (uint32, tag = "3"),
        unit_ref: u32 = (uint32, tag = "4"),
    }
}

fn labels(text: &str) -> Vec<Label> {
    let pairs = text.split(',').filter_map(|label| label.split_once('='));
    pairs.map(|(name, value)| Label { name: name.to_owned(), value: value.to_owned() }).collect()
}

/// Builds a series from text such as `name{a=b,c=d}` and `(seconds, value)` samples.
pub(super) fn series(text: &str, samples: &[(i64, f64)]) -> TimeSeries {
    let (name, others) = text.trim_end_matches('}').split_once('{').unwrap();
    let sample =
        |&(seconds, value): &(i64, f64)| Sample { value, timestamp: seconds * 1000, start_timestamp: 0 };
    TimeSeries {
        labels: labels(&format!("__name__={name},{others}")),
        samples: samples.iter().map(sample).collect(),
        ..TimeSeries::default()
    }
}

/// Builds a series that has only a histogram, at 5 s.
pub(super) fn histogram(text: &str, histogram: Histogram) -> TimeSeries {
    TimeSeries { histograms: vec![Histogram { timestamp: 5000, ..histogram }], ..series(text, &[]) }
}

/// Builds a series that has only an exemplar, at 5 s.
pub(super) fn exemplar(text: &str, own_labels: &str, value: f64) -> TimeSeries {
    TimeSeries {
        exemplars: vec![Exemplar { labels: labels(own_labels), value, timestamp: 5000 }],
        ..series(text, &[])
    }
}

pub(super) fn request(timeseries: Vec<TimeSeries>) -> WriteRequest {
    WriteRequest { timeseries, metadata: Vec::new() }
}

impl WriteRequest {
    pub(super) fn declare(mut self, family: &str, type_code: u32, help: &str, unit: &str) -> Self {
        self.metadata.push(Metadata {
            type_code,
            family: family.into(),
            help: help.into(),
            unit: unit.into(),
        });
        self
    }

    pub(super) fn encode_as(&self, version: RemoteWriteVersion) -> Vec<u8> {
        match version {
            RemoteWriteVersion::V1 => self.encode_to_vec(),
            RemoteWriteVersion::V2 => self.to_v2().encode_to_vec(),
        }
    }

    /// A series gets the metadata of the family that its name starts with.
    pub(super) fn to_v2(&self) -> RequestV2 {
        let mut v2 = RequestV2 { symbols: vec![String::new()], timeseries: Vec::new() };
        for TimeSeries { labels, samples, exemplars, histograms } in self.timeseries.clone() {
            let metadata =
                self.metadata.iter().find(|of| labels[0].value.starts_with(&of.family)).map(|of| {
                    MetadataV2 {
                        type_code: of.type_code,
                        help_ref: v2.intern(&of.help),
                        unit_ref: v2.intern(&of.unit),
                    }
                });
            let convert = |Exemplar { labels, value, timestamp }| ExemplarV2 {
                labels_refs: v2.references(&labels),
                value,
                timestamp,
            };
            let exemplars = exemplars.into_iter().map(convert).collect();
            let labels_refs = v2.references(&labels);
            v2.timeseries.push(TimeSeriesV2 {
                labels_refs,
                samples,
                histograms,
                exemplars,
                metadata,
                created_timestamp: 0,
            });
        }
        v2
    }
}

impl RequestV2 {
    fn references(&mut self, labels: &[Label]) -> Vec<u32> {
        labels.iter().flat_map(|label| [self.intern(&label.name), self.intern(&label.value)]).collect()
    }

    fn intern(&mut self, text: &str) -> u32 {
        self.symbols.iter().position(|symbol| symbol == text).unwrap_or_else(|| {
            self.symbols.push(text.to_owned());
            self.symbols.len() - 1
        }) as u32
    }
}
