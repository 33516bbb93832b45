//! The queue from the reader of the source to the writer, and the requests to oteld.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use oteld_api::import::COMPLETE_TIMESTAMPS_HEADER;
use oteld_client::download::Download;
use oteld_client::{Client, ClientError};
use reqwest::Method;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE};
use tokio::sync::mpsc;

/// A request is sent when it has this many bytes before compression.
pub(super) const REQUEST_BYTES: usize = 1 << 20;

/// A request to oteld that is safe to repeat at any time.
pub(super) enum Write {
    /// A compressed remote write request.
    Series(Bytes),
    /// A JSON list of streams, with all entries of each stream and timestamp in it. oteld identifies them by content.
    Lines(String),
}

/// The counts of the source for a time range within one window.
#[derive(Default)]
pub(super) struct Tally {
    pub time_unix_nano: Range<u64>,
    /// Lines, or samples other than stale markers.
    pub rows: u64,
    /// The same by metric name.
    pub metrics: BTreeMap<String, u64>,
    pub stale_markers: u64,
    /// The series without samples in a `SAMPLES` response.
    pub empty_series: u64,
}

impl Tally {
    pub(super) fn new(time_unix_nano: Range<u64>) -> Self {
        Tally { time_unix_nano, ..Tally::default() }
    }
}

pub(super) enum Item {
    Write {
        write: Write,
        rows: u64,
    },
    /// Follows the writes of its time range.
    Tally(Tally),
}

pub(super) struct Queue(mpsc::Sender<Item>);

impl Queue {
    pub(super) fn new() -> (Self, mpsc::Receiver<Item>) {
        let (sender, receiver) = mpsc::channel(1);
        (Queue(sender), receiver)
    }

    pub(super) async fn write(&self, write: Write, rows: u64) {
        self.add(Item::Write { write, rows }).await;
    }

    pub(super) async fn add(&self, item: Item) {
        // If the writer has failed, the reader is about to be dropped.
        let _ = self.0.send(item).await;
    }
}

impl Write {
    /// Sends the request once. Returns oteld's reason if it has rejected any rows; it has then stored the others.
    pub(super) async fn send(&self, client: &Client) -> Result<Option<String>, ClientError> {
        let request = match self {
            Write::Series(body) => (client.request(Method::POST, "/api/v1/write").body(body.clone()))
                .header(CONTENT_TYPE, "application/x-protobuf")
                .header(CONTENT_ENCODING, "snappy"),
            Write::Lines(streams) => (client.request(Method::POST, "/loki/api/v1/push"))
                .header(CONTENT_TYPE, "application/json")
                .header(COMPLETE_TIMESTAMPS_HEADER, "true")
                .body(format!(r#"{{"streams":{streams}}}"#)),
        };
        match Download::start(request).await {
            Ok(_) => Ok(None),
            Err(ClientError::Refused { status: 400 | 413, message, .. }) => Ok(Some(message)),
            Err(error) => Err(error),
        }
    }
}
