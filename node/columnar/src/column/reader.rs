//! A bounds-checked reader for untrusted bytes.

use super::{FormatError, integers, unzigzag};

/// A forward-only cursor over a byte slice. Every read is bounds-checked.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    what: &'static str,
}

impl<'a> Reader<'a> {
    /// Creates a reader. `what` describes the input in error messages.
    pub fn new(bytes: &'a [u8], what: &'static str) -> Self {
        Reader { bytes, what }
    }

    /// Returns a [`FormatError::Invalid`] labeled with this reader's description.
    pub fn invalid(&self) -> FormatError {
        FormatError::Invalid { what: self.what }
    }

    /// Returns the unread bytes without consuming them.
    pub(super) fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    pub fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// Fails if any input is left unread.
    pub fn finish(self) -> Result<(), FormatError> {
        if self.bytes.is_empty() { Ok(()) } else { Err(self.invalid()) }
    }

    #[inline]
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], FormatError> {
        let Some((taken, rest)) = self.bytes.split_at_checked(len) else {
            return Err(FormatError::Truncated { what: self.what });
        };
        self.bytes = rest;
        Ok(taken)
    }

    /// Consumes the next `len` bytes and returns a separate reader over them.
    pub fn part(&mut self, len: usize) -> Result<Reader<'a>, FormatError> {
        Ok(Reader { bytes: self.take(len)?, what: self.what })
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let taken = self.take(N)?;
        Ok(taken.try_into().expect("take(N) returns N bytes"))
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, FormatError> {
        Ok(self.array::<1>()?[0])
    }

    /// Returns the next byte without consuming it.
    pub fn peek(&self) -> Option<u8> {
        self.bytes.first().copied()
    }

    pub fn u64(&mut self) -> Result<u64, FormatError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub fn u128(&mut self) -> Result<u128, FormatError> {
        Ok(u128::from_le_bytes(self.array()?))
    }

    #[inline]
    pub fn varint(&mut self) -> Result<u64, FormatError> {
        if let [byte @ ..0x80, rest @ ..] = self.bytes {
            self.bytes = rest;
            return Ok(u64::from(*byte));
        }
        self.long_varint()
    }

    fn long_varint(&mut self) -> Result<u64, FormatError> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(self.invalid());
            }
            value |= bits << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(self.invalid())
    }

    #[inline]
    pub fn signed(&mut self) -> Result<i64, FormatError> {
        Ok(unzigzag(self.varint()?))
    }

    /// Reads a varint length and checks that at least that many bytes remain.
    pub fn length(&mut self) -> Result<usize, FormatError> {
        let length = self.varint()?;
        if length > self.bytes.len() as u64 {
            return Err(FormatError::Truncated { what: self.what });
        }
        Ok(length as usize)
    }

    /// Reads a varint value count and validates it with [`Reader::check_count`].
    pub fn count(&mut self) -> Result<usize, FormatError> {
        let count = self.varint()?;
        self.check_count(count)
    }

    /// Checks that the remaining input is long enough for a column of `count` values, at a minimum of two
    /// bytes per block. This prevents a corrupt count from causing a huge allocation.
    pub fn check_count(&self, count: u64) -> Result<usize, FormatError> {
        if integers::may_hold(self.bytes.len() as u64, count) {
            Ok(count as usize)
        } else {
            Err(FormatError::Truncated { what: self.what })
        }
    }
}
