//! The requests of a file must not depend on its compression, on later lines, or on where reading resumed.

use std::io::{self, Read, Write};

use oteld_client::import::ImportRequest;

use super::lines::{LINE_BYTES_MAX, Lines};
use super::options::Parsing;
use super::reader::Payload;
use super::*;

fn read(content: &[u8], cursor: Option<Cursor>) -> Vec<Result<Chunk, String>> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("shop.log");
    std::fs::write(&path, content).unwrap();
    Reader::open(&path, &Parsing::default(), cursor, &ProgressBar::hidden()).unwrap().collect()
}

/// Returns one request per line.
fn requests(chunks: &[Result<Chunk, String>]) -> Vec<ImportRequest> {
    let of_chunk = |chunk: &Chunk| match &chunk.payload {
        Payload::Otlp(request) => vec![request.clone()],
        Payload::Text(batch) => (0..batch.records.len()).map(|at| batch.request(at..at + 1)).collect(),
    };
    chunks.iter().flatten().flat_map(of_chunk).collect()
}

#[test]
fn partial_and_resumed_imports_produce_the_same_requests() {
    let line = |n: usize| match n % 4 {
        _ if n == 1500 => "long".repeat(1 << 18) + "\n",
        0 => "  continued\r\n".to_owned(),
        1 => "\n".to_owned(),
        _ => format!("2024-05-01 10:00:{:02} same\n", n / 100),
    };
    let content: String = (0..3000).map(line).collect();
    let chunks = read(content.as_bytes(), None);
    let content = content.as_bytes();
    let whole = requests(&chunks);
    assert_eq!((whole.len(), chunks.len()), (2250, 4));
    for end in (99..24_000).step_by(1999).chain([content.len() - 1]) {
        let complete = content[..end]
            .split_inclusive(|byte| *byte == b'\n')
            .filter(|line| line.len() > 1 && line.ends_with(b"\n"));
        assert!(requests(&read(&content[..end], None)) == whole[..complete.count()], "{end}");
    }
    for (index, chunk) in chunks.iter().flatten().enumerate() {
        assert!(requests(&read(content, Some(chunk.end))) == requests(&chunks[index + 1..]), "{index}");
    }
    let edited = read(&[b"x", content].concat(), Some(chunks[0].as_ref().unwrap().end));
    assert_eq!(requests(&edited).len(), 2250, "the cursor no longer applies");
}

#[test]
fn compression_is_transparent_and_truncation_is_an_error() {
    let json = br#"{"resourceSpans":[]}"#;
    let line = b"{\"resourceSpans\":[]}\n";
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(line).unwrap();
    let frame = zstd::encode_all(&json[..], 0).unwrap();
    let framed = [&(frame.len() as u32).to_be_bytes()[..], &frame].concat();
    for member in [gzip.finish().unwrap(), zstd::encode_all(&line[..], 0).unwrap(), framed] {
        let file = member.repeat(3);
        assert_eq!(requests(&read(&file, None)), requests(&read(&line.repeat(3), None)));
        for kept in [2, 14] {
            let truncated = read(&file[..2 * member.len() + kept], None);
            assert!(
                matches!(&truncated[..], [Ok(_), Ok(_), Err(error)] if error.contains("line 3")),
                "{truncated:?}"
            );
        }
    }
}

#[test]
fn an_overlong_line_is_skipped() {
    let input = io::repeat(b'x').take(LINE_BYTES_MAX + 9).chain(&b"\nnext"[..]);
    let lines = Lines::new(Box::new(input)).unwrap().flatten().map(|line| (line.position.line, line.bytes));
    assert!(lines.eq([(1, None), (2, Some(b"next".to_vec()))]));
}
