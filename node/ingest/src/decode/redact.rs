//! Applies redaction rules during decoding, before series and stream ids are derived from the attributes.

use std::borrow::Cow;
use std::sync::Arc;

use oteld_columnar::model::{AnyValue, Attributes};
use oteld_types::policy::{KeyAction, MASK, PATH_SEPARATOR};

use super::{ARC_BYTES, DecodeError, Decoder};
use crate::identity::conceal;

/// How the rules have changed a part of a request, from the weakest change to the strongest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Redaction {
    #[default]
    Unchanged,
    /// Distinct values are still distinct. An attribute from the cache does not report this.
    Hashed,
    /// Text is lost, so distinct items can have become equal.
    Removed,
}

impl Decoder<'_> {
    /// Notes a change.
    #[inline]
    pub(super) fn note(&self, redaction: Redaction) {
        self.redaction.set(self.redaction.get().max(redaction));
    }

    /// Returns the *secret* of the part that was just decoded: a number that tells it from the parts that
    /// differ only in removed text, without revealing that text. If it has lost none, this is `outer`, the secret of the part
    /// that contains it, or 0.
    #[inline]
    pub(super) fn take_secret(&self, outer: u64, hash_original: impl FnOnce() -> u64) -> u64 {
        if self.redaction.take() == Redaction::Removed { self.conceal(outer, hash_original()) } else { outer }
    }

    /// Combines a secret and the hash of unredacted bytes to a new secret.
    #[cold]
    pub(super) fn conceal(&self, outer: u64, hash: u64) -> u64 {
        self.redactor
            .map_or(0, |redactor| conceal(redactor, u128::from(outer) << 64 | u128::from(hash)) as u64)
    }

    /// Appends the redacted form of an attribute, unless a rule drops it.
    #[inline]
    pub(super) fn push_attribute(
        &mut self,
        attributes: &mut Attributes,
        (key, mut value): (Arc<str>, AnyValue),
    ) -> Result<(), DecodeError> {
        if self.redactor.is_none() || self.redact_attribute(&[&key], &mut value)? {
            self.push(&mut attributes.0, (key, value))?;
        }
        Ok(())
    }

    /// Redacts an attribute that is known by any of `keys`. Returns false if it must be dropped.
    pub(super) fn redact_attribute(
        &mut self,
        keys: &[&str],
        value: &mut AnyValue,
    ) -> Result<bool, DecodeError> {
        self.redact_entry(keys, keys[0], value)
    }

    /// Redacts a value without a key, such as a log body.
    #[inline]
    pub(super) fn redact_value(&mut self, value: &mut AnyValue) -> Result<(), DecodeError> {
        if self.redactor.is_none() { Ok(()) } else { self.redact_at("", value) }
    }

    /// Same as [`Decoder::string`], but applies the masks.
    #[inline]
    pub(super) fn masked(&mut self, text: &str) -> Result<Arc<str>, DecodeError> {
        self.string(&self.apply_masks(text))
    }

    /// Returns `text` without the matches of the masks.
    #[inline]
    pub(super) fn apply_masks<'t>(&self, text: &'t str) -> Cow<'t, str> {
        match self.mask(text.as_bytes()) {
            Some(masked) => String::from_utf8_lossy(&masked).into_owned().into(),
            None => text.into(),
        }
    }

    /// Returns `None` if no mask matches.
    fn mask(&self, text: &[u8]) -> Option<Vec<u8>> {
        self.redactor?.mask(text).inspect(|_| self.note(Redaction::Removed))
    }

    fn redact_entry(&mut self, keys: &[&str], path: &str, value: &mut AnyValue) -> Result<bool, DecodeError> {
        let Some(redactor) = self.redactor else { return Ok(true) };
        match keys.iter().filter_map(|key| redactor.action(key)).min() {
            Some(KeyAction::Drop) => {
                self.note(Redaction::Removed);
                return Ok(false);
            }
            Some(KeyAction::Hash) => self.hash(value)?,
            // A mask for card numbers also matches a bound such as 0.30000000000000004.
            None if matches!((path, &*value), ("le" | "quantile", AnyValue::String(text)) if text.parse::<f64>().is_ok()) =>
                {}
            None => self.redact_at(path, value)?,
        }
        Ok(true)
    }

    /// An entry of a nested map matches by the last keys of its path, because senders and shippers wrap values in further maps.
    fn redact_at(&mut self, path: &str, value: &mut AnyValue) -> Result<(), DecodeError> {
        match value {
            AnyValue::String(text) => {
                if let Some(redacted) = self.redact_json(path, text)? {
                    *text = self.string(&redacted)?;
                }
                if let Some(masked) = self.mask(text.as_bytes()) {
                    *text = self.string(&String::from_utf8_lossy(&masked))?;
                }
            }
            AnyValue::Bytes(bytes) => {
                if let Some(masked) = self.mask(bytes) {
                    self.ticket.charge(masked.capacity() + ARC_BYTES)?;
                    *bytes = masked.into();
                }
            }
            AnyValue::Array(values) => values.iter_mut().try_for_each(|value| self.redact_at(path, value))?,
            AnyValue::KeyValues(Attributes(entries)) => {
                for (key, mut value) in std::mem::take(entries) {
                    // The charge also bounds the time for a long path with many entries.
                    self.ticket.charge(path.len())?;
                    let path = if path.is_empty() {
                        key.to_string()
                    } else {
                        format!("{path}{PATH_SEPARATOR}{key}")
                    };
                    if self.redact_entry(&[&path], &path, &mut value)? {
                        entries.push((key, value));
                    }
                }
            }
            AnyValue::Empty | AnyValue::Bool(_) | AnyValue::Int(_) | AnyValue::Double(_) => {}
        }
        Ok(())
    }

    /// Hashes the text of a value, so that an id has the same hash as an integer attribute and as a label.
    fn hash(&mut self, value: &mut AnyValue) -> Result<(), DecodeError> {
        let Some(redactor) = self.redactor else { return Ok(()) };
        let hash = match value {
            AnyValue::Empty => return Ok(()),
            AnyValue::Array(values) => return values.iter_mut().try_for_each(|value| self.hash(value)),
            // The keys may be sensitive too.
            AnyValue::KeyValues(_) => {
                self.note(Redaction::Removed);
                MASK.to_owned()
            }
            AnyValue::String(text) => redactor.hash(text.as_bytes()),
            AnyValue::Bytes(bytes) => redactor.hash(bytes),
            AnyValue::Bool(value) => redactor.hash(value.to_string().as_bytes()),
            AnyValue::Int(value) => redactor.hash(value.to_string().as_bytes()),
            AnyValue::Double(value) => redactor.hash(value.to_string().as_bytes()),
        };
        self.note(Redaction::Hashed);
        *value = AnyValue::String(self.string(&hash)?);
        Ok(())
    }
}
