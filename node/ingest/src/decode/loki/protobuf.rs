//! The protobuf form of Loki push, `logproto.PushRequest`.

use super::super::malformed::ITEM;
use super::super::wire::Reader;
use super::super::{DecodeError, unknown};
use super::{Entry, Push, PushedStream, labels};

pub(super) fn request(push: &mut Push<'_>, mut reader: Reader<'_>) -> Result<(), DecodeError> {
    push.decoder.reject_if_unknown(&unknown::PUSH_REQUEST, reader)?;
    while let Some(key) = reader.key()? {
        match key.number {
            1 => stream(push, reader.message(key)?)?,
            _ => reader.skip(key)?,
        }
    }
    Ok(())
}

/// Reads a stream in two passes, because its labels may follow its entries.
fn stream(push: &mut Push<'_>, mut reader: Reader<'_>) -> Result<(), DecodeError> {
    let stream = labels_of(push, reader);
    let Some(stream) = push.decoder.isolate(stream, reader, &[&[2]])? else { return Ok(()) };
    while let Some(key) = reader.key()? {
        if key.number != 2 {
            reader.skip(key)?;
            continue;
        }
        let message = reader.message(key)?;
        let entry = entry(push, message);
        if let Some(Some(entry)) = push.decoder.isolate(entry, message, ITEM)? {
            push.add(stream.as_ref(), Some(entry))?;
        }
    }
    Ok(())
}

/// Returns the stream that the labels of a message name; `None` if they are not valid.
fn labels_of(push: &mut Push<'_>, mut reader: Reader<'_>) -> Result<Option<PushedStream>, DecodeError> {
    push.decoder.reject_if_unknown(&unknown::PUSH_STREAM, reader)?;
    let mut source = "{}".into();
    while let Some(key) = reader.key()? {
        match key.number {
            1 => source = push.decoder.utf8(reader.bytes(key)?)?,
            2 => _ = reader.message(key)?,
            _ => reader.skip(key)?,
        }
    }
    push.stream(&source, labels::parse)
}

/// Returns `None` if the entry was rejected as unknown.
fn entry<'m>(push: &mut Push<'_>, mut reader: Reader<'m>) -> Result<Option<Entry<'m>>, DecodeError> {
    if push.decoder.reject_if_unknown(&unknown::PUSH_ENTRY, reader)? {
        return Ok(None);
    }
    let mut entry = Entry::default();
    while let Some(key) = reader.key()? {
        match key.number {
            1 => entry.time_unix_nano = timestamp(reader.message(key)?)?,
            2 => entry.line = push.decoder.utf8(reader.bytes(key)?)?,
            3 => {
                let mut pair = reader.message(key)?;
                let mut name = "".into();
                let mut value = "".into();
                while let Some(key) = pair.key()? {
                    match key.number {
                        1 => name = push.decoder.utf8(pair.bytes(key)?)?,
                        2 => value = push.decoder.utf8(pair.bytes(key)?)?,
                        _ => pair.skip(key)?,
                    }
                }
                push.decoder.push(&mut entry.metadata, (name, value))?;
            }
            _ => reader.skip(key)?,
        }
    }
    Ok(Some(entry))
}

/// Reads a `google.protobuf.Timestamp`. A time before 1970, such as Go's zero time, becomes 0.
fn timestamp(mut reader: Reader<'_>) -> Result<u64, DecodeError> {
    let mut seconds = 0;
    let mut nanos = 0;
    while let Some(key) = reader.key()? {
        match key.number {
            1 => seconds = reader.varint(key)? as i64,
            2 => nanos = reader.int32(key)?,
            _ => reader.skip(key)?,
        }
    }
    Ok(u64::try_from(seconds.saturating_mul(1_000_000_000).saturating_add(nanos.into())).unwrap_or(0))
}
