//! The protobuf form of Loki push, `logproto.PushRequest`.

use super::super::wire::Reader;
use super::super::{DecodeError, unknown};
use super::{Entry, Push, labels};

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
fn stream(push: &mut Push<'_>, message: Reader<'_>) -> Result<(), DecodeError> {
    push.decoder.reject_if_unknown(&unknown::PUSH_STREAM, message)?;
    let mut reader = message;
    let mut source = "{}".into();
    while let Some(key) = reader.key()? {
        match key.number {
            1 => source = push.text(reader.bytes(key)?)?,
            _ => reader.skip(key)?,
        }
    }
    let mut reader = message;
    let stream = push.stream(&source, labels::parse)?;
    while let Some(key) = reader.key()? {
        match key.number {
            2 => {
                let message = reader.message(key)?;
                if !push.decoder.reject_if_unknown(&unknown::PUSH_ENTRY, message)? {
                    let entry = entry(push, message)?;
                    push.add(stream.as_ref(), Some(entry))?;
                }
            }
            _ => reader.skip(key)?,
        }
    }
    Ok(())
}

fn entry<'m>(push: &mut Push<'_>, mut reader: Reader<'m>) -> Result<Entry<'m>, DecodeError> {
    let mut entry = Entry::default();
    while let Some(key) = reader.key()? {
        match key.number {
            1 => entry.time_unix_nano = timestamp(reader.message(key)?)?,
            2 => entry.line = push.text(reader.bytes(key)?)?,
            3 => {
                let mut pair = reader.message(key)?;
                let mut name = "".into();
                let mut value = "".into();
                while let Some(key) = pair.key()? {
                    match key.number {
                        1 => name = push.text(pair.bytes(key)?)?,
                        2 => value = push.text(pair.bytes(key)?)?,
                        _ => pair.skip(key)?,
                    }
                }
                push.decoder.push(&mut entry.metadata, (name, value))?;
            }
            _ => reader.skip(key)?,
        }
    }
    Ok(entry)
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
