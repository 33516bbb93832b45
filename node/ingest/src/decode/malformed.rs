//! Confines a decoding error to the items whose bytes it is in. A Collector batches the items of many senders, and no
//! sender retries a request that was refused as invalid.

use std::borrow::Cow;

use oteld_columnar::model::Signal;

use super::rejects::Reason;
use super::wire::{Reader, WireType};
use super::{DecodeError, Decoder};

/// The way from a message to its items: at each level, the numbers of the fields that lead on.
pub(super) type ItemPath = &'static [&'static [u32]];

/// From a `ResourceMetrics`, `ResourceLogs` or `ResourceSpans`. Without its first level it starts at a scope, and without
/// the second at a metric, log record or span.
pub(super) const fn otlp_items(signal: Signal) -> ItemPath {
    match signal {
        Signal::Metrics => &[&[2], &[2], &[5, 7, 9, 10, 11], &[1]],
        Signal::Logs | Signal::Traces => &[&[2], &[2]],
    }
}

/// From a message that is an item.
pub(super) const ITEM: ItemPath = &[];

/// Counts the items of a message, as far as it can be read.
fn count_items(mut message: Reader<'_>, path: ItemPath) -> u64 {
    let Some((fields, rest)) = path.split_first() else { return 1 };
    let mut count = 0;
    while let Ok(Some(key)) = message.key() {
        let read = if key.wire == WireType::Length && fields.contains(&key.number) {
            message.message(key).map(|inner| count += count_items(inner, rest))
        } else {
            message.skip(key)
        };
        if read.is_err() {
            break;
        }
    }
    count
}

impl Decoder<'_> {
    /// Takes the `result` of decoding `message`. If the message is malformed, rejects its items and returns `None`. It
    /// must then have added no rows.
    ///
    /// # Errors
    /// If the request has run out of memory.
    #[inline]
    pub(super) fn isolate<T>(
        &mut self,
        result: Result<T, DecodeError>,
        message: Reader<'_>,
        path: ItemPath,
    ) -> Result<Option<T>, DecodeError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error @ DecodeError::Admit(_)) => Err(error),
            Err(error) => {
                self.reject_malformed(error, count_items(message, path).max(1));
                Ok(None)
            }
        }
    }

    #[cold]
    fn reject_malformed(&mut self, error: DecodeError, items: u64) {
        let description = match &error {
            _ if self.first_malformed.is_some() => String::new(),
            DecodeError::Protobuf(cause) => cause.to_string(),
            DecodeError::RemoteWrite(cause) => (*cause).to_owned(),
            other => other.to_string(),
        };
        self.rejects.add_described(self.malformed_reason, items, description);
        self.first_malformed.get_or_insert(error);
    }

    /// Converts bytes to text, with U+FFFD for invalid sequences (OTLP specification, "UTF-8 String Handling"). Agents
    /// forward the contents of files, which need not be UTF-8.
    #[inline]
    pub(super) fn utf8<'m>(&mut self, bytes: &'m [u8]) -> Result<Cow<'m, str>, DecodeError> {
        match std::str::from_utf8(bytes) {
            Ok(text) => Ok(text.into()),
            Err(_) => self.replace_invalid_utf8(bytes),
        }
    }

    #[cold]
    fn replace_invalid_utf8<'m>(&mut self, bytes: &'m [u8]) -> Result<Cow<'m, str>, DecodeError> {
        let replacements = bytes.utf8_chunks().count() * char::REPLACEMENT_CHARACTER.len_utf8();
        self.ticket.charge(bytes.len() + replacements)?;
        self.rejects.add(Reason::Utf8, 0, "");
        Ok(String::from_utf8_lossy(bytes))
    }
}
