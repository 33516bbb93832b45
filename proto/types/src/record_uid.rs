//! The uid of a log record, as `otelctl import` writes it and a front reads it.

use std::fmt;

/// The attribute by which a sender declares that equal records are copies (OpenTelemetry semantic conventions).
pub const UID_ATTRIBUTE: &str = "log.record.uid";

const IMPORT_UID_PREFIX: &str = "otelctl-import:";

/// A uid that `otelctl import` has made up. A front uses such a uid, but does not store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportUid {
    /// A hash of the record's source.
    pub source: u64,
    /// The record's position in its source.
    pub index: u64,
    /// A hash of the source's content up to the record.
    pub content: u32,
}

impl ImportUid {
    /// Returns `None` for the uid of another sender.
    pub fn parse(uid: &str) -> Option<Self> {
        let (source, rest) = uid.strip_prefix(IMPORT_UID_PREFIX)?.split_once(':')?;
        let (index, content) = rest.split_once(':')?;
        Some(ImportUid {
            source: u64::from_str_radix(source, 16).ok()?,
            index: index.parse().ok()?,
            content: u32::from_str_radix(content, 16).ok()?,
        })
    }
}

impl fmt::Display for ImportUid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{IMPORT_UID_PREFIX}{:x}:{}:{:x}", self.source, self.index, self.content)
    }
}
