//! Packs lines into Loki push requests, so that their identity in oteld depends only on their content
//! (`docs/design/ingest.md`).

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use super::sink::{Queue, REQUEST_BYTES, Write};

pub(super) type Labels = BTreeMap<String, String>;

/// The entries of each stream, in time order.
pub(super) type Streams = BTreeMap<Labels, Vec<Entry>>;

pub(super) struct Entry {
    pub time_unix_nano: u64,
    pub line: String,
    pub metadata: Labels,
}

impl Entry {
    /// Estimates the size in a request.
    fn bytes(&self) -> usize {
        32 + self.line.len() + labels_bytes(&self.metadata)
    }
}

fn labels_bytes(labels: &Labels) -> usize {
    labels.iter().map(|(name, value)| name.len() + value.len()).sum()
}

impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.time_unix_nano.to_string(), &self.line, &self.metadata).serialize(serializer)
    }
}

#[derive(Serialize)]
struct PushedStream<'a> {
    stream: &'a Labels,
    values: Vec<&'a Entry>,
}

/// Queues the requests for `streams`, which must have all entries of each stream and timestamp that they contain.
pub(super) async fn push(queue: &Queue, streams: &Streams) {
    let mut batch = Vec::<PushedStream<'_>>::new();
    let mut bytes = 0;
    for (stream, entries) in streams {
        // oteld numbers the equal entries of a request, so those of one timestamp stay together.
        for group in entries.chunk_by(|one, next| one.time_unix_nano == next.time_unix_nano) {
            match batch.last_mut().filter(|last| std::ptr::eq(last.stream, stream)) {
                Some(last) => last.values.extend(group),
                None => {
                    batch.push(PushedStream { stream, values: group.iter().collect() });
                    bytes += labels_bytes(stream);
                }
            }
            bytes += group.iter().map(Entry::bytes).sum::<usize>();
            if bytes >= REQUEST_BYTES {
                send(queue, &std::mem::take(&mut batch)).await;
                bytes = 0;
            }
        }
    }
    if !batch.is_empty() {
        send(queue, &batch).await;
    }
}

async fn send(queue: &Queue, streams: &[PushedStream<'_>]) {
    let json = serde_json::to_string(streams).expect("labels have string keys");
    queue.write(Write::Lines(json), streams.iter().map(|stream| stream.values.len() as u64).sum()).await;
}
