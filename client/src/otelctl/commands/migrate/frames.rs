//! Splits a streamed remote read response into its messages. A frame has the length of its message as a varint, the
//! message's CRC32C in big-endian order, and the message.

use bytes::{Buf, Bytes, BytesMut};
use crc_fast::{CrcAlgorithm, checksum};
use oteld_client::ClientError;
use oteld_client::download::Download;

use super::source::{MESSAGE_BYTES_MAX, MESSAGE_TOO_LARGE};

const VARINT_BYTES_MAX: usize = 10;
const CHECKSUM_BYTES: usize = 4;

/// Returns the next message; `None` at the end of the response. `buffer` keeps the bytes that follow it.
pub(super) async fn next_frame(
    download: &mut Download,
    buffer: &mut BytesMut,
) -> Result<Option<Bytes>, ClientError> {
    loop {
        let cause = match split_frame(buffer) {
            Ok(Some(message)) => return Ok(Some(message)),
            Ok(None) => match download.next_piece().await? {
                Some(piece) => {
                    buffer.extend_from_slice(&piece);
                    continue;
                }
                None if buffer.is_empty() => return Ok(None),
                None => None,
            },
            Err(cause) => Some(cause),
        };
        // A server that fails after the first frame has already sent its status, so it appends the error as text.
        let text = str::from_utf8(buffer).ok().map(str::trim).filter(|text| !text.contains(char::is_control));
        return Err(match (text, cause) {
            (Some(text), _) => download.interrupted(format!("the response ends with: {text:.500}")),
            (None, Some(cause)) => download.unexpected(cause),
            (None, None) => download.interrupted("the response ends within a frame"),
        });
    }
}

/// Removes the first frame from `buffer` and returns its message; `None` if the frame is incomplete.
pub(super) fn split_frame(buffer: &mut BytesMut) -> Result<Option<Bytes>, &'static str> {
    let mut rest = &buffer[..];
    let length = match prost::decode_length_delimiter(&mut rest) {
        Ok(length) if length > MESSAGE_BYTES_MAX => return Err(MESSAGE_TOO_LARGE),
        Ok(length) => length,
        Err(_) if buffer.len() < VARINT_BYTES_MAX => return Ok(None),
        Err(_) => return Err("the length of a frame is corrupt"),
    };
    if rest.len() < CHECKSUM_BYTES + length {
        return Ok(None);
    }
    if u64::from(rest.get_u32()) != checksum(CrcAlgorithm::Crc32Iscsi, &rest[..length]) {
        return Err("the checksum of a frame is wrong");
    }
    let header_bytes = buffer.len() - rest.len();
    buffer.advance(header_bytes);
    Ok(Some(buffer.split_to(length).freeze()))
}
