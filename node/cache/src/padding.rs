//! Pads blocks to whole pages on disk. foyer would fill the last page with the earlier content of its write buffer, which
//! can be rows that have since been erased (`findings/foyer-pads-with-old-entries.sh`).

use std::io::{Read, Write};

use bytes::Bytes;
use foyer::{Code, Error};
use oteld_env::objects::BlockKey;

const PAGE_BYTES: usize = 4096;

/// The size of foyer's entry header and of the key, which precede the value.
const PREFIX_BYTES: usize = 36 + size_of::<BlockKey>();

/// A block whose encoding ends with zeros, up to a page boundary.
#[derive(Debug)]
pub(crate) struct PaddedBlock(pub Bytes);

impl Code for PaddedBlock {
    fn encode(&self, writer: &mut impl Write) -> foyer::Result<()> {
        self.0.encode(writer)?;
        let padding = self.estimated_size() - self.0.estimated_size();
        writer.write_all(&[0; PAGE_BYTES][..padding]).map_err(Error::io_error)
    }

    fn decode(reader: &mut impl Read) -> foyer::Result<Self> {
        Bytes::decode(reader).map(PaddedBlock)
    }

    fn estimated_size(&self) -> usize {
        (PREFIX_BYTES + self.0.estimated_size()).next_multiple_of(PAGE_BYTES) - PREFIX_BYTES
    }
}
