//! Writes one directory of seeds per fuzz target, from generated rows, golden files and the queries of the tests.
#![allow(clippy::disallowed_methods, reason = "reads files of the repository")]

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::{DeflateEncoder, GzEncoder, ZlibEncoder};
// The instrumented crates call into libFuzzer.
use libfuzzer_sys as _;
use oteld_client::manifest::Backup;
use oteld_columnar::model::{AnyValue, Resolution, Rows, Shard, Signal, Tenant, Window};
use oteld_columnar::scan::RowSet;
use oteld_fuzz::{dataset, query, store};
use oteld_query::promql::rollup::{BuildRequest, Day};
use oteld_query::{LeafReply, LeafRequest, Limits, logql, promql, traceql};

type AddSeed<'a> = &'a mut dyn FnMut(&str, &[u8]);

fn main() {
    let out = PathBuf::from(std::env::args_os().nth(1).expect("usage: seed DIRECTORY"));
    let mut count = 0;
    let add = &mut |target: &str, bytes: &[u8]| {
        count += 1;
        fs::create_dir_all(out.join(target)).expect("a writable directory");
        fs::write(out.join(target).join(count.to_string()), bytes).expect("a writable directory");
    };
    requests(add);
    compressed_bodies(add);
    queries(add);
    leaf_messages_and_blocks(add);
    backup_manifests(add);
    store::block_on(generated_files(add));
    for (target, prefix) in [("wal", store::WAL), ("manifest", store::MANIFEST)] {
        add(target, store::newest_file(prefix).1);
    }
    for (target, dir, suffix) in [
        ("otlp_json", "node/tests/api/otlp/examples", ".json"),
        ("batch", "node/store/tests/golden", ".batch"),
        ("segment", "node/store/tests/golden", ".seg"),
        ("cluster", "cluster/tests/golden", "commands"),
        ("cluster", "cluster/tests/golden", "state"),
    ] {
        files(Path::new(dir), suffix).iter().for_each(|bytes| add(target, bytes));
    }
}

/// Reads the files below a path of the repository whose names end with `suffix`.
fn files(path: &Path, suffix: &str) -> Vec<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    if path.is_file() {
        return Vec::from_iter(
            path.to_string_lossy().ends_with(suffix).then(|| fs::read(&path).expect("a file")),
        );
    }
    let entries = fs::read_dir(path).expect("a directory of the repository");
    entries.flat_map(|entry| files(&entry.expect("an entry").path(), suffix)).collect()
}

/// Encodes a length-delimited protobuf field of less than 16 KiB.
fn field(number: u8, content: &[&[u8]]) -> Vec<u8> {
    let content = content.concat();
    [&[number << 3 | 2, content.len() as u8 | 0x80, (content.len() >> 7) as u8], &content[..]].concat()
}

fn fixed(number: u8, value: u64) -> Vec<u8> {
    [&[number << 3 | 1][..], &value.to_le_bytes()].concat()
}

/// Adds protobuf requests. The field numbers are from opentelemetry-proto and Prometheus' `WriteRequest`.
fn requests(add: AddSeed<'_>) {
    let text = |number, text: &str| field(number, &[text.as_bytes()]);
    let one = 1_f64.to_bits();
    let pair = |number, value: &[u8]| field(number, &[&text(1, "service.name"), &field(2, &[value])]);
    let nested = field(5, &[&field(1, &[&field(6, &[&pair(1, &fixed(4, one))])])]);
    let ids = |trace, span| [field(trace, &[&[1; 16]]), field(span, &[&[2; 8]])].concat();
    for value in [text(1, "shop"), nested] {
        let attribute = |number| pair(number, &value);
        let request = |item: &[&[u8]]| {
            let scope = field(1, &[&text(1, "scope"), &attribute(3)]);
            field(1, &[&field(1, &[&attribute(1)]), &field(2, &[&scope, &field(2, item).repeat(2)])])
        };
        add(
            "otlp_logs",
            &request(&[&fixed(1, 9), &text(3, "INFO"), &field(5, &[&value]), &attribute(6), &ids(9, 10)]),
        );
        let event = field(11, &[&fixed(1, 9), &attribute(3)]);
        let link = field(13, &[&ids(1, 2), &attribute(4)]);
        let times = [fixed(7, 8), fixed(8, 9)].concat();
        let status = field(15, &[&text(2, "failed")]);
        add(
            "otlp_traces",
            &request(&[&ids(1, 2), &text(5, "GET"), &times, &attribute(9), &event, &link, &status]),
        );
        let exemplar = field(5, &[&fixed(2, 9), &fixed(3, one), &ids(5, 4), &attribute(7)]);
        for (kind, point) in [
            (5, [attribute(7), exemplar]),
            (7, [attribute(7), fixed(6, 1)]),
            (9, [field(6, &[&1_u64.to_le_bytes().repeat(2)]), field(7, &[&one.to_le_bytes()])]),
            (10, [attribute(1), field(8, &[&[8, 1], &field(2, &[&[1, 1]])])]),
            (11, [attribute(7), field(6, &[&fixed(1, one), &fixed(2, one)])]),
        ] {
            let point = field(1, &[&fixed(3, 9), &fixed(4, 2), &point.concat()]);
            add("otlp_metrics", &request(&[&text(1, "m"), &field(kind, &[&point.repeat(2), &[16, 2]])]));
        }
    }
    let label = |(name, value)| field(1, &[&text(1, name), &text(2, value)]);
    let labels =
        [("__name__", "m_total"), ("instance", "i"), ("job", "a/b"), ("le", "1")].map(label).concat();
    let entry =
        field(2, &[&field(1, &[&[8, 9, 16, 9]]), &text(2, "x"), &field(3, &[&text(1, "a"), &text(2, "b")])]);
    add("loki_push", &field(1, &[&text(1, r#"{app="\x41\u{a0}", a.b="\u00e9"}"#), &entry.repeat(2)]));
    add(
        "loki_push",
        br#"{"streams":[{"stream":{"job":1},"values":[["9","\ud83d",{"span_id":"0123456789abcdef"}]]}]}"#,
    );
    add(
        "loki_push",
        br#"{"streams":[{"entries":[{"ts":"2024-01-01T00:00:00Z","line":{}}],"labels":"{a=\"b\"}"}]}"#,
    );
    let exemplar = field(3, &[&label(("span_id", "0123456789abcdef")), &fixed(2, one), &[24, 9]]);
    let series = field(1, &[&labels, &field(2, &[&fixed(1, one), &[16, 9]]).repeat(2), &exemplar]);
    add("remote_write", &[series.repeat(2), field(3, &[&[8, 1], &text(2, "m_total")])].concat());

    let symbols = ["", "__name__", "m", "replica", "span_id", "0123456789abcdef"];
    let symbols = symbols.map(|symbol| text(4, symbol)).concat();
    let exemplar = field(4, &[&field(1, &[&[4, 5]]), &fixed(2, one), &[24, 9]]);
    let series = [field(1, &[&[1, 2, 3, 2]]), field(2, &[&[16, 9]]), exemplar, field(5, &[&[8, 3, 24, 2]])];
    // An integer histogram of schema 9, and a float histogram with one custom bound.
    let custom = [&[32, 105][..], &fixed(13, one).repeat(2), &[0x81, 1], &one.to_le_bytes()].concat();
    for buckets in [vec![32, 18, 96, 4, 96, 1], custom] {
        let histogram = [buckets, field(11, &[&[16, 2]]), vec![120, 9]].concat();
        add("remote_write", &field(1, &[&labels, &label(("replica", "a")), &field(4, &[&histogram])]));
        let series = field(5, &[&series.concat(), &field(3, &[&histogram])]);
        add("remote_write", &[symbols.clone(), series.repeat(2)].concat());
    }
}

/// Adds a small body and one above the size limit of the target, in every encoding.
fn compressed_bodies(add: AddSeed<'_>) {
    let read = |encoder: &mut dyn Read| {
        let mut body = Vec::new();
        encoder.read_to_end(&mut body).expect("compressing in memory cannot fail");
        body
    };
    for message in [dataset::LINES.concat().into_bytes(), vec![0; 2 << 20]] {
        let message = message.as_slice();
        add("decompress", &read(&mut GzEncoder::new(message, Compression::default())));
        add("decompress", &read(&mut ZlibEncoder::new(message, Compression::default())));
        add("decompress", &read(&mut DeflateEncoder::new(message, Compression::default())));
        add("decompress", &zstd::encode_all(message, 3).expect("compressing in memory cannot fail"));
        add("decompress", &snap::raw::Encoder::new().compress_vec(message).expect("a small message"));
    }
}

/// Adds the golden leaf requests and replies, and some rollup blocks.
fn leaf_messages_and_blocks(add: AddSeed<'_>) {
    let tenant = Tenant::default();
    let Rows::Metrics(mut points) = dataset::rows(Signal::Metrics, 1, 16) else { unreachable!() };
    // A block has summaries only for a series with a run of similar points.
    for mut row in points.clone() {
        for _ in 0..12 {
            row.point.time_unix_nano += 1_000_000_000;
            points.push(row.clone());
        }
    }
    let mut rows = RowSet::default();
    rows.add(&tenant, Shard(0), Rows::Metrics(points));
    let build = BuildRequest {
        windows: Day::of(Window::of(dataset::TIME_UNIX_NANO.start)).windows(),
        shard: Shard(0),
        slice: 0,
        slices: 1,
        resolutions: vec![Resolution::Hour],
        births: Default::default(),
    };
    let reply = query::reply_to(&LeafRequest::Rollups(build), &rows).expect("a valid request");
    let LeafReply::Rollups(blocks) = reply else { unreachable!() };
    for (row, _) in blocks.rows(&tenant, Resolution::Hour) {
        if let AnyValue::Bytes(block) = &row.point.exemplars[0].filtered_attributes.0[0].1 {
            add("rollup_block", block);
        }
    }
    files(Path::new("node/query/tests/golden"), "").iter().for_each(|bytes| add("leaf", bytes));
}

/// Adds the sample manifest of the client's tests, without and with its checksum.
fn backup_manifests(add: AddSeed<'_>) {
    for content in files(Path::new("client/src/manifest.sample.json"), "") {
        add("backup_manifest", &content);
        add("backup_manifest", &serde_json::from_slice::<Backup>(&content).expect("a manifest").encode());
    }
}

/// Adds the string literals of the query crate that are valid queries, pipelines or templates.
fn queries(add: AddSeed<'_>) {
    dataset::LINES.iter().for_each(|line| add("log_line", line.as_bytes()));
    let sources = String::from_utf8(files(Path::new("node/query"), ".rs").concat()).expect("Rust source");
    let raw = sources.split("r#\"").skip(1).filter_map(|rest| rest.split("\"#").next());
    let plain = sources.lines().flat_map(|line| line.split('"').skip(1).step_by(2));
    let limits = Limits::default();
    // Some of the literals test panics that the parser catches.
    std::panic::set_hook(Box::new(|_| ()));
    for text in raw.chain(plain).filter(|text| text.contains(['(', '{', '|'])) {
        if promql::format_query(text, &limits).is_ok() {
            add("promql", text.as_bytes());
        }
        if traceql::parse(text, 1000).is_ok() || traceql::parse_metrics(text, 1000).is_ok() {
            add("traceql", text.as_bytes());
        }
        // Select the stream of the dataset, so that the pipeline runs.
        let (before, rest) = text.split_once('{').unwrap_or(("", text));
        let after = rest.split_once('}').map_or(rest, |(_, after)| after);
        let mut variants = vec![text.to_owned(), format!(r#"{before}{{service_name="a"}}{after}"#)];
        variants.extend(
            text.contains("{{").then(|| format!(r#"{{service_name="a"}}|logfmt|line_format `{text}`"#)),
        );
        variants
            .iter()
            .filter(|text| logql::parse(text, 1000).is_ok())
            .for_each(|text| add("logql", text.as_bytes()));
    }
    drop(std::panic::take_hook());
    // Apply every PromQL function and operator to the metrics of the dataset.
    for name in sources
        .split('"')
        .filter(|name| name.bytes().all(|c| c.is_ascii_lowercase() || c == b'_'))
        .collect::<std::collections::BTreeSet<_>>()
    {
        for shape in ["F(m)", "F(n[5m])", "F(0.5, m)", "F(1, n[5m:1m])", "F(m[5m], 1)", "F(0, 1, n)", "m F n"]
        {
            let text = shape.replace('F', name);
            if promql::format_query(&text, &limits).is_ok() {
                add("promql", text.as_bytes());
            }
        }
    }
}

/// Adds small batches and segments. Unlike most golden segments, these are not compressed with zstd,
/// which rejects most mutations.
async fn generated_files(add: AddSeed<'_>) {
    let lines: Vec<String> =
        (0..80_u64).map(|row| format!("GET /items/{row} took {} ms", row.pow(7))).collect();
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    for seed in 1..=22 {
        let disk = store::disk();
        let store = store::open(disk.clone()).await.expect("an empty store opens");
        for signal in Signal::ALL {
            let is_repetitive = signal == Signal::Logs && seed % 4 == 0;
            let rows = if is_repetitive { dataset::log_rows(&lines) } else { dataset::rows(signal, seed, 4) };
            let batch = dataset::batch(seed, rows);
            add("batch", &batch.bytes_for(&|_| false));
            store.append(&batch, &[0]).await.expect("a valid batch");
        }
        store.flush().await.expect("valid rows");
        for path in disk.list(Path::new("/store/segments")).expect("a store directory") {
            add("segment", &disk.read(&path).expect("a segment"));
        }
    }
}
