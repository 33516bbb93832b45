//! Reads the variable-length numbers of Prometheus' chunks (`tsdb/docs/format/chunks.md` in its repository).

/// The cause for which a chunk cannot be decoded.
pub type ChunkError = &'static str;

const TRUNCATED: ChunkError = "a chunk is truncated";
pub(super) const OUT_OF_RANGE: ChunkError = "a chunk has a number that is out of range";

/// The widths in bits that the number of leading ones selects, in `varbit_int` and `varbit_uint`.
const INTEGER_WIDTHS: [u32; 9] = [0, 3, 6, 9, 12, 18, 25, 56, 64];
/// The same for `varbit_ts`.
const TIME_WIDTHS: [u32; 5] = [0, 14, 17, 20, 64];

/// Reads bits, starting with the most significant of each byte.
pub(super) struct Bits<'a> {
    bytes: &'a [u8],
    /// The number of bits that have been read. Never beyond the end.
    position: usize,
}

impl<'a> Bits<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Bits { bytes, position: 0 }
    }

    /// Returns the next 64 bits, with zeros after the end.
    fn peek(&self) -> u64 {
        let rest = &self.bytes[self.position / 8..];
        let window = rest.first_chunk().copied().unwrap_or_else(|| {
            let mut padded = [0; 16];
            padded[..rest.len()].copy_from_slice(rest);
            padded
        });
        (u128::from_be_bytes(window) << (self.position % 8) >> 64) as u64
    }

    fn skip(&mut self, width: u32) -> Result<(), ChunkError> {
        let end = self.position + width as usize;
        if end > 8 * self.bytes.len() {
            return Err(TRUNCATED);
        }
        self.position = end;
        Ok(())
    }

    /// Reads a number of up to 64 bits.
    pub(super) fn fixed(&mut self, width: u32) -> Result<u64, ChunkError> {
        let value = self.peek().checked_shr(64 - width).unwrap_or(0);
        self.skip(width).map(|()| value)
    }

    /// Counts ones up to a zero, which is omitted after `ones_max`.
    fn prefix(&mut self, ones_max: u32) -> Result<u32, ChunkError> {
        let ones = self.peek().leading_ones().min(ones_max);
        self.skip(ones + u32::from(ones < ones_max)).map(|()| ones)
    }

    fn width(&mut self, widths: &[u32]) -> Result<u32, ChunkError> {
        Ok(widths[self.prefix(widths.len() as u32 - 1)? as usize])
    }

    /// Unlike in two's complement, the range of a width includes its positive bound instead of the negative one.
    fn signed(&mut self, widths: &[u32]) -> Result<i64, ChunkError> {
        let width = self.width(widths)?;
        let value = self.fixed(width)? as i64;
        let is_negative = (1..64).contains(&width) && value > 1 << (width - 1);
        Ok(if is_negative { value - (1 << width) } else { value })
    }

    pub(super) fn varbit_uint(&mut self) -> Result<u64, ChunkError> {
        let width = self.width(&INTEGER_WIDTHS)?;
        self.fixed(width)
    }

    pub(super) fn varbit_int(&mut self) -> Result<i64, ChunkError> {
        self.signed(&INTEGER_WIDTHS)
    }

    pub(super) fn varbit_ts(&mut self) -> Result<i64, ChunkError> {
        self.signed(&TIME_WIDTHS)
    }

    /// Reads a protobuf varint, which need not start at a byte boundary.
    pub(super) fn uvarint(&mut self) -> Result<u64, ChunkError> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.fixed(8)?;
            value |= (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(OUT_OF_RANGE)
    }

    pub(super) fn varint(&mut self) -> Result<i64, ChunkError> {
        self.uvarint().map(|zigzag| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }
}

/// One number of every sample in a chunk. Its first value is stored in full, and the others as changes.
pub(super) trait Column: Sized {
    fn first(bits: &mut Bits<'_>) -> Result<Self, ChunkError>;
    fn advance(&mut self, bits: &mut Bits<'_>) -> Result<(), ChunkError>;
}

/// Integers that are stored as the differences between their differences.
pub(super) struct Integers {
    pub value: i64,
    delta: i64,
}

impl Integers {
    pub(super) fn new(value: i64) -> Self {
        Integers { value, delta: 0 }
    }

    pub(super) fn add(&mut self, delta_change: i64) {
        self.delta = self.delta.wrapping_add(delta_change);
        self.value = self.value.wrapping_add(self.delta);
    }
}

impl Column for Integers {
    fn first(bits: &mut Bits<'_>) -> Result<Self, ChunkError> {
        bits.varbit_int().map(Integers::new)
    }

    fn advance(&mut self, bits: &mut Bits<'_>) -> Result<(), ChunkError> {
        bits.varbit_int().map(|change| self.add(change))
    }
}

/// Floats that are stored as the bits that differ from the previous one (`varbit_xor`).
pub(super) struct Floats {
    pub value_bits: u64,
    /// The position of the differing bits, which later values can reuse. Their sum is at most 64.
    leading: u32,
    width: u32,
}

impl Column for Floats {
    fn first(bits: &mut Bits<'_>) -> Result<Self, ChunkError> {
        Ok(Floats { value_bits: bits.fixed(64)?, leading: 0, width: 64 })
    }

    fn advance(&mut self, bits: &mut Bits<'_>) -> Result<(), ChunkError> {
        match bits.prefix(2)? {
            0 => return Ok(()),
            1 => {}
            _ => {
                let leading = bits.fixed(5)? as u32;
                let width = Some(bits.fixed(6)? as u32).filter(|width| *width > 0).unwrap_or(64);
                if leading + width > 64 {
                    return Err(OUT_OF_RANGE);
                }
                (self.leading, self.width) = (leading, width);
            }
        }
        self.value_bits ^= bits.fixed(self.width)? << (64 - self.leading - self.width);
        Ok(())
    }
}
