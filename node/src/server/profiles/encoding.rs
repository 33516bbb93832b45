//! Encodes stacks of function names as a pprof profile (google/pprof, `proto/profile.proto`).

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

/// A call stack, and the amount that is attributed to it.
pub(super) struct Stack {
    /// The innermost function comes first.
    pub functions: Vec<String>,
    pub value: i64,
}

/// Returns the gzipped profile. `kind` and `unit` describe the values.
pub(super) fn encode((kind, unit): (&str, &str), duration: Duration, stacks: Vec<Stack>) -> Vec<u8> {
    let mut profile = Profile {
        sample_types: vec![ValueType { kind: 1, unit: 2 }],
        strings: ["", kind, unit].map(str::to_owned).into(),
        duration_nanos: duration.as_nanos() as i64,
        ..Profile::default()
    };
    // A function has one location, and the index of its name is the id of both.
    let mut ids = BTreeMap::new();
    for Stack { functions, value } in stacks {
        let id_of = |function| {
            *ids.entry(function).or_insert_with_key(|function: &String| {
                let id = profile.strings.len() as u64;
                profile.strings.push(function.clone());
                profile.functions.push(Function { id, name: id as i64 });
                profile.locations.push(Location { id, lines: vec![Line { function_id: id }] });
                id
            })
        };
        let location_ids = functions.into_iter().map(id_of).collect();
        profile.samples.push(Sample { location_ids, values: vec![value] });
    }
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&profile.encode_to_vec()).and_then(|()| gzip.finish()).expect("writes to memory succeed")
}

#[derive(Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_types: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<Function>,
    /// Other fields refer to these by index.
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
}

#[derive(Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    location_ids: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    values: Vec<i64>,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, repeated, tag = "4")]
    lines: Vec<Line>,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
}

#[derive(Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
}
