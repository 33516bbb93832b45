//! Tests that imports store each line once, against a model of the server that keeps one copy of equal records.

use proptest::test_runner::RngSeed;

use super::*;

/// The stored records, each as a request of its own with its resource and uid.
#[derive(Default)]
struct Server {
    records: BTreeSet<Vec<u8>>,
    lines: Vec<String>,
}

impl Server {
    fn import(&mut self, path: &Path, ends: &mut BTreeSet<Position>) {
        let options = Parsing { service: Some("job".to_owned()), ..Parsing::default() };
        let Ok(reader) = Reader::open(path, &options, None, ends.clone(), &ProgressBar::hidden()) else {
            return;
        };
        let chunks = Vec::from_iter(reader);
        ends.extend(chunks.iter().flatten().filter_map(|chunk| chunk.file_end));
        for request in requests(&chunks) {
            if self.records.insert(request.body.to_vec()) {
                self.lines.extend(record(&request).1.lines().map(str::to_owned));
            }
        }
    }
}

const LINES: [&str; 5] = [
    "2024-05-01 10:00:00 started",
    "2024-05-01 10:00:01 done",
    "2024-05-01 09:59:00 late",
    "\tat job",
    "step",
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn growing_and_rotated_files_store_each_line_once(
        files in prop::collection::vec(prop::collection::vec(0..LINES.len(), 0..12), 3),
        mut growth in prop::collection::vec(any::<prop::sample::Index>(), 0..4),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let mut server = Server::default();
        let mut expected = Vec::new();
        for (name, lines) in ["a/job.log", "b/job.log", "b/other.log"].into_iter().zip(files) {
            let lines = Vec::from_iter([0].into_iter().chain(lines).map(|line| LINES[line]));
            let content = lines.join("\n") + "\n";
            expected.extend(lines);
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            let mut ends = BTreeSet::new();
            growth.sort_by_key(|size| size.index(content.len()));
            for size in growth.iter().map(|size| size.index(content.len())).chain([content.len(); 2]) {
                std::fs::write(&path, &content[..size]).unwrap();
                server.import(&path, &mut ends);
            }
            let rotated = path.with_extension("log.1");
            std::fs::rename(&path, &rotated).unwrap();
            server.import(&rotated, &mut ends);
        }
        server.lines.sort();
        expected.sort_unstable();
        prop_assert_eq!(server.lines, expected);
    }
}

#[test]
fn a_replaced_file_keeps_its_lines_after_a_difference() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("job.log");
    let mut server = Server::default();
    for host in ["a", "b"] {
        std::fs::write(&path, format!("{} on {host}\n{}\n", LINES[0], LINES[1])).unwrap();
        server.import(&path, &mut BTreeSet::new());
    }
    assert_eq!(server.lines.len(), 4);
}

#[test]
fn only_rotation_leaves_a_file_the_same_source() {
    let dir = tempfile::tempdir().unwrap();
    let name = |file: &str| {
        std::fs::write(dir.path().join(file), "").unwrap();
        source::name(&dir.path().join(file), &Parsing::default()).unwrap()
    };
    for rotated in [
        "job.log.1",
        "job.log.12.gz",
        "job.log-20240501.zst",
        "job.2024-05-01.0.log",
        "job.log.20240501-100000",
    ] {
        assert_eq!(name(rotated), name("job.log"), "{rotated}");
    }
    for [one, other] in [
        ["web-1.log", "web-2.log"],
        ["web-1", "web-2"],
        ["worker.1", "worker.2"],
        ["10.0.0.1", "10.0.0.2"],
        ["a.1.log", "a.2.log"],
    ] {
        assert_ne!(name(one), name(other));
    }
    assert_eq!(name("syslog"), name("syslog.2.gz"));
    assert_eq!(source::name(Path::new("-"), &Parsing::default()), None);
    assert_ne!(source::unique_name(), source::unique_name());
}

#[test]
fn journal_entries_are_the_same_in_every_export() {
    let export = |source: &str, line: &str| {
        let options = Parsing { source: Some(source.to_owned()), ..Parsing::default() };
        requests(&read_with(line.as_bytes(), &options, None).unwrap())
    };
    let first = export("a", r#"{"__CURSOR":"s=1","MESSAGE":"up","__REALTIME_TIMESTAMP":"1714557600000000"}"#);
    let second =
        export("b", r#"{"__REALTIME_TIMESTAMP":"1714557600000000","MESSAGE":"up","__CURSOR":"s=1"}"#);
    assert_eq!((record(&first[0]).0, &first), (START, &second));
}

#[test]
fn equal_requests_of_different_places_have_distinct_keys() {
    let json = r#"{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"timeUnixNano":"1"}]}]}]}"#;
    let mut keys = BTreeSet::new();
    for source in ["a", "b", "a"] {
        let options = Parsing { source: Some(source.to_owned()), ..Parsing::default() };
        let chunks = read_with(format!("[{json},{json}]").as_bytes(), &options, None).unwrap();
        keys.extend(requests(&chunks).into_iter().map(|request| request.idempotency_key));
    }
    assert_eq!(keys.len(), 4);
}
