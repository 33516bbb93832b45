//! Tests that copying records as columns is equivalent to decoding and encoding rows.

use oteld_columnar::column::canonical::value_bytes;
use oteld_columnar::model::Stream;
use oteld_columnar::page::{PageRecords, RecordHasher};

use super::*;

/// An encoded page with one stream per row.
struct EncodedPage {
    bytes: Vec<u8>,
    signal: Signal,
    streams: Vec<Arc<Stream>>,
}

impl EncodedPage {
    fn of(signal: Signal, effort: Effort, rows: &[SegmentRow]) -> Self {
        let mut all = Rows::new(signal);
        let mut streams = Vec::new();
        let mut bytes = Vec::new();
        for row in rows.iter().cloned() {
            let (stream, one) = match row {
                SegmentRow::Log(row) => (row.stream.clone(), Rows::Logs(vec![row])),
                SegmentRow::Span(row) => (row.stream.clone(), Rows::Traces(vec![row])),
                SegmentRow::Metric(_) => unreachable!(),
            };
            streams.push(stream);
            all.append(one);
        }
        page::encode(&mut bytes, effort, &all, &(0..rows.len() as u32).collect::<Vec<_>>());
        EncodedPage { bytes, signal, streams }
    }

    fn open(&self, rows: Selection) -> OpenPage<'_> {
        OpenPage {
            columns: PageColumns::Loaded((&self.bytes).into()),
            signal: self.signal,
            summary: None,
            runs: None,
            times: None,
            stream_index: None,
            streams: &self.streams,
            rows,
        }
    }
}

/// Returns what the replicas of a row must agree on.
fn compared((key, record): &(RowKey, RecordRef)) -> (RowKey, Vec<u8>) {
    (*key, value_bytes(&SegmentRow::all(record.materialize())[0]))
}

fn any_kind() -> impl Strategy<Value = (Signal, Effort)> {
    (
        prop::sample::select(vec![Signal::Logs, Signal::Traces]),
        prop::sample::select(vec![Effort::Fast, Effort::Smallest]),
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn gathered_columns_encode_like_their_rows(
        seed: u64,
        (signal, effort) in any_kind(),
        sizes in prop::collection::vec(1_usize..150, 1..4),
        picks in prop::collection::vec((any::<prop::sample::Index>(), 1_usize..20), 1..30),
    ) {
        let mut rows = Vec::new();
        let mut records = Vec::new();
        for (index, size) in sizes.into_iter().enumerate() {
            let all: Vec<_> = rows_of(seed ^ index as u64, signal, &[size]).into_values().collect();
            let selection = if index == 1 { Selection::patchy(all.len()) } else { Selection::all(all.len()) };
            let page = EncodedPage::of(signal, effort, &all);
            records.extend(RowKey::of_records(page.open(selection.clone()).record_chunk()?));
            rows.extend(selection.take(all));
        }
        prop_assert_eq!(records.len(), rows.len());
        let mut expected = Vec::new();
        let mut page = PageRecords::default();
        for (start, len) in picks {
            for (row, (record_key, record)) in rows.iter().zip(&records).skip(start.index(rows.len())).take(len) {
                prop_assert_eq!((*record_key, record.weight()), (RowKey::of(row), weight(row)));
                let materialized = record.materialize();
                prop_assert_eq!(record.last_time_unix_nano(), materialized.last_time_unix_nano(0));
                prop_assert_eq!(bits(&SegmentRow::all(materialized)[0]), bits(row));
                expected.push(row.clone());
                page.push(record.clone());
            }
        }
        let mut bytes = Vec::new();
        let references = (0..expected.len() as u32).collect::<Vec<_>>();
        page.gather(signal).encode(&mut bytes, effort, &references);
        prop_assert!(bytes == EncodedPage::of(signal, effort, &expected).bytes);
    }

    /// Otherwise a flush would copy a corrupt value instead of quarantining its batch.
    #[test]
    fn chunks_and_rows_agree_on_corrupt_pages(seed: u64, (signal, effort) in any_kind()) {
        let random = Random::from_seed(seed);
        let rows = rows_of(seed, signal, &[12]).into_values().collect::<Vec<_>>();
        let mut page = EncodedPage::of(signal, effort, &rows);
        let originals = RowKey::of_records(page.open(Selection::all(rows.len())).record_chunk()?);
        for _ in 0..100 {
            let at = random.in_range(0..page.bytes.len() as u64) as usize;
            let original = std::mem::replace(&mut page.bytes[at], random.next_u64() as u8);
            let open = page.open(Selection::all(rows.len()));
            let materialize = |(_, record): (RowKey, RecordRef)| bits(&SegmentRow::all(record.materialize())[0]);
            let chunk = open.record_chunk().map(|chunk| RowKey::of_records(chunk).into_iter().map(materialize).collect());
            let rows = open.read(&open.rows, &Projection::ALL).map(|rows| SegmentRow::all(rows).iter().map(bits).collect());
            prop_assert_eq!(chunk.ok(), rows.ok() as Option<Vec<_>>);
            // A changed byte usually yields rows that differ from the original in one field.
            for (changed, original) in open.record_chunk().into_iter().flat_map(RowKey::of_records).zip(&originals) {
                let is_identical = changed.1.is_identical(&original.1);
                let has_same_stream = Arc::ptr_eq(changed.1.stream(), original.1.stream());
                let hashes = [&changed, original].map(|(_, record)| RecordHasher::default().hash(record));
                prop_assert_eq!(hashes[0] == hashes[1], compared(&changed) == compared(original));
                prop_assert_eq!(is_identical, has_same_stream && materialize(changed) == materialize(original.clone()));
            }
            drop(open);
            page.bytes[at] = original;
        }
    }
}
