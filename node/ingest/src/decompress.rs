//! Decompresses request bodies within the size limit and the memory budget.

use std::borrow::Cow;
use std::io::Read;

use thiserror::Error;

use crate::admit::{AdmitError, Ticket};

/// The reason why a body cannot be decompressed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DecompressError {
    #[error(transparent)]
    Admit(#[from] AdmitError),
    #[error("the body is not valid {format}: {cause}")]
    Invalid { format: &'static str, cause: String },
}

/// The compression of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Identity,
    Gzip,
    Zstd,
    /// The zlib format, which HTTP calls `deflate`, or raw DEFLATE, which Loki expects under that name.
    Deflate,
    /// The Snappy block format, used by Prometheus remote write.
    Snappy,
}

impl Encoding {
    /// The names that [`Encoding::from_name`] accepts, as the value of a header.
    pub const ACCEPTED: &'static str = "gzip, zstd, deflate, identity";

    /// The encoding of a `Content-Encoding` or `grpc-encoding` header.
    pub fn from_name(name: &str) -> Option<Self> {
        match name.trim().to_ascii_lowercase().as_str() {
            "" | "identity" => Some(Encoding::Identity),
            "gzip" | "x-gzip" => Some(Encoding::Gzip),
            "zstd" => Some(Encoding::Zstd),
            "deflate" => Some(Encoding::Deflate),
            _ => None,
        }
    }
}

/// Compression ratio that the first buffer for a zstd body allows for.
const ZSTD_RATIO_USUAL: usize = 16;

/// The return value of zstd for `ZSTD_error_dstSize_tooSmall`, a stable error code.
const ZSTD_BUFFER_TOO_SMALL: usize = 70_usize.wrapping_neg();

/// Minimum growth of the decompression buffer, in bytes.
const STEP: usize = 32 << 10;

/// Decompresses a body. Fails as soon as the output exceeds the size limit or the memory budget.
pub fn decompress<'a>(
    encoding: Encoding,
    body: &'a [u8],
    ticket: &mut Ticket,
) -> Result<Cow<'a, [u8]>, DecompressError> {
    let message = match encoding {
        Encoding::Identity => {
            ticket.check_message(body.len())?;
            return Ok(Cow::Borrowed(body));
        }
        Encoding::Gzip => read_all(flate2::bufread::MultiGzDecoder::new(body), body.len(), ticket, "gzip")?,
        Encoding::Deflate => decompress_deflate(body, ticket)?,
        Encoding::Zstd => decompress_zstd(body, ticket)?,
        Encoding::Snappy => {
            let invalid = |error: snap::Error| broken("snappy", error);
            let length = snap::raw::decompress_len(body).map_err(invalid)?;
            ticket.check_message(length)?;
            ticket.charge(length)?;
            snap::raw::Decoder::new().decompress_vec(body).map_err(invalid)?
        }
    };
    Ok(Cow::Owned(message))
}

fn decompress_deflate(body: &[u8], ticket: &mut Ticket) -> Result<Vec<u8>, DecompressError> {
    let mut rest = body;
    let message = if has_zlib_header(body) {
        read_all(flate2::bufread::ZlibDecoder::new(&mut rest), body.len(), ticket, "deflate")?
    } else {
        read_all(flate2::bufread::DeflateDecoder::new(&mut rest), body.len(), ticket, "deflate")?
    };
    // These decoders stop at the end of the first stream, and the items of another would be acknowledged but not stored.
    match rest.len() {
        0 => Ok(message),
        bytes => Err(broken("deflate", format!("{bytes} bytes follow the end of the stream"))),
    }
}

/// Checks the compression method and the check bits (RFC 1950, section 2.2).
fn has_zlib_header(body: &[u8]) -> bool {
    body.first_chunk::<2>()
        .is_some_and(|header| header[0] & 0x0f == 8 && u16::from_be_bytes(*header).is_multiple_of(31))
}

/// Decompresses in one pass, and starts again with a larger buffer if the message does not fit. A streaming decoder
/// would allocate a window of the sender's choice, outside the memory budget.
fn decompress_zstd(body: &[u8], ticket: &mut Ticket) -> Result<Vec<u8>, DecompressError> {
    let charged = ticket.charged();
    let bytes_max = ticket.message_bytes_max();
    let mut capacity = body.len().saturating_mul(ZSTD_RATIO_USUAL).max(STEP).min(bytes_max);
    loop {
        ticket.charge(capacity)?;
        let mut message = Vec::with_capacity(capacity);
        match zstd::zstd_safe::decompress(&mut message, body) {
            Ok(length) => {
                message.shrink_to_fit();
                ticket.rewind_to(charged + length);
                return Ok(message);
            }
            Err(ZSTD_BUFFER_TOO_SMALL) if capacity == bytes_max => return Err(ticket.too_large().into()),
            Err(ZSTD_BUFFER_TOO_SMALL) => ticket.rewind_to(charged),
            Err(code) => return Err(broken("zstd", zstd::zstd_safe::get_error_name(code))),
        }
        capacity = capacity.saturating_mul(4).min(bytes_max);
    }
}

fn broken(format: &'static str, cause: impl ToString) -> DecompressError {
    DecompressError::Invalid { format, cause: cause.to_string() }
}

fn read_all(
    mut decoder: impl Read,
    compressed: usize,
    ticket: &mut Ticket,
    name: &'static str,
) -> Result<Vec<u8>, DecompressError> {
    let bytes_max =
        if oteld_env::mutant("bomb-not-limited") { usize::MAX - 1 } else { ticket.message_bytes_max() };
    let mut message = Vec::new();
    let mut filled = 0;
    loop {
        if filled == message.len() {
            ticket.check_message(filled)?;
            // One byte past the limit is enough to detect an oversized message.
            let grow = filled.max(compressed.saturating_mul(2)).max(STEP).min(bytes_max + 1 - filled);
            ticket.charge(grow)?;
            message.resize(filled + grow, 0);
        }
        match decoder.read(&mut message[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(broken(name, error)),
        }
    }
    ticket.check_message(filled)?;
    message.truncate(filled);
    Ok(message)
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::read::{DeflateEncoder, GzEncoder, ZlibEncoder};

    use super::*;
    use crate::admit::{Admission, AdmitOptions};

    const MESSAGE: &[u8] = b"a line\na line\nanother line\n";

    fn bodies() -> [(Encoding, Vec<u8>); 5] {
        let read = |encoder: &mut dyn Read| {
            let mut body = Vec::new();
            encoder.read_to_end(&mut body).unwrap();
            body
        };
        [
            (Encoding::Gzip, read(&mut GzEncoder::new(MESSAGE, Compression::default()))),
            (Encoding::Deflate, read(&mut ZlibEncoder::new(MESSAGE, Compression::default()))),
            (Encoding::Deflate, read(&mut DeflateEncoder::new(MESSAGE, Compression::default()))),
            (Encoding::Zstd, zstd::encode_all(MESSAGE, 3).unwrap()),
            (Encoding::Snappy, snap::raw::Encoder::new().compress_vec(MESSAGE).unwrap()),
        ]
    }

    fn message_of(encoding: Encoding, body: &[u8]) -> Option<Vec<u8>> {
        decompress(encoding, body, &mut Admission::new(AdmitOptions::default()).ticket())
            .ok()
            .map(Cow::into_owned)
    }

    #[test]
    fn body_is_decompressed_entirely_or_rejected() {
        for (encoding, body) in bodies() {
            assert_eq!(message_of(encoding, &body).as_deref(), Some(MESSAGE), "{encoding:?}");
            let twice = message_of(encoding, &body.repeat(2));
            assert!(twice.is_none_or(|message| message == MESSAGE.repeat(2)), "{encoding:?}");
            for length in 1..body.len() {
                assert_eq!(message_of(encoding, &body[..length]), None, "{encoding:?}, {length} bytes");
            }
        }
    }
}
