//! Reads and writes the variable-length numbers of chunks.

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

/// Writes what [`Bits`] reads. The last byte is padded with zeros.
#[derive(Default)]
pub(super) struct BitWriter {
    pub bytes: Vec<u8>,
    /// The number of unused bits in the last byte.
    free: u32,
}

impl BitWriter {
    /// Writes the lowest `width` bits of `value`, at most 64.
    pub(super) fn fixed(&mut self, value: u64, mut width: u32) {
        while width > 0 {
            if self.free == 0 {
                self.bytes.push(0);
                self.free = 8;
            }
            let taken = width.min(self.free);
            width -= taken;
            self.free -= taken;
            let piece = (value >> width) & ((1 << taken) - 1);
            *self.bytes.last_mut().expect("a byte has unused bits") |= (piece << self.free) as u8;
        }
    }

    /// Writes the prefix of the first of `widths` that `fits`, and then `value` in that width. The last width fits all.
    fn sized(&mut self, value: u64, widths: &[u32], fits: impl Fn(u32) -> bool) {
        let last = widths.len() - 1;
        let ones = widths[..last].iter().position(|width| fits(*width)).unwrap_or(last);
        self.fixed(u64::MAX, ones as u32);
        self.fixed(0, u32::from(ones < last));
        self.fixed(value, widths[ones]);
    }

    fn signed(&mut self, value: i64, widths: &[u32]) {
        self.sized(value as u64, widths, |width| {
            let bound = (1_i64 << width) / 2;
            value == 0 || (-bound < value && value <= bound)
        });
    }

    pub(super) fn varbit_uint(&mut self, value: u64) {
        self.sized(value, &INTEGER_WIDTHS, |width| value >> width == 0);
    }

    pub(super) fn varbit_int(&mut self, value: i64) {
        self.signed(value, &INTEGER_WIDTHS);
    }

    pub(super) fn varbit_ts(&mut self, value: i64) {
        self.signed(value, &TIME_WIDTHS);
    }

    pub(super) fn uvarint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.fixed(value | 0x80, 8);
            value >>= 7;
        }
        self.fixed(value, 8);
    }

    pub(super) fn varint(&mut self, value: i64) {
        self.uvarint(((value << 1) ^ (value >> 63)) as u64);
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

    /// Advances to `value`, and returns the argument with which [`Integers::add`] does the same.
    pub(super) fn change_to(&mut self, value: i64) -> i64 {
        let delta_change = value.wrapping_sub(self.value).wrapping_sub(self.delta);
        self.add(delta_change);
        delta_change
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

/// Writes what [`Floats`] reads.
pub(super) struct FloatWriter {
    value_bits: u64,
    /// The numbers of leading and trailing zeros that were last written; `None` before the first change.
    zeros: Option<(u32, u32)>,
}

impl FloatWriter {
    pub(super) fn first(bits: &mut BitWriter, value_bits: u64) -> Self {
        bits.fixed(value_bits, 64);
        FloatWriter { value_bits, zeros: None }
    }

    pub(super) fn advance(&mut self, bits: &mut BitWriter, value_bits: u64) {
        let difference = value_bits ^ std::mem::replace(&mut self.value_bits, value_bits);
        if difference == 0 {
            bits.fixed(0, 1);
            return;
        }
        // The field of the leading zeros has five bits.
        let needed = (difference.leading_zeros().min(31), difference.trailing_zeros());
        let reused = self.zeros.filter(|(leading, trailing)| *leading <= needed.0 && *trailing <= needed.1);
        let (leading, trailing) = reused.unwrap_or(needed);
        let width = 64 - leading - trailing;
        if reused.is_some() {
            bits.fixed(0b10, 2);
        } else {
            bits.fixed(0b11, 2);
            bits.fixed(leading.into(), 5);
            // A width of 64 becomes 0.
            bits.fixed(width.into(), 6);
            self.zeros = Some(needed);
        }
        bits.fixed(difference >> trailing, width);
    }
}
