//! Copies the strings, values and attributes of log records and spans from a request into columns.

use oteld_columnar::attributes::AttributeCell;
use oteld_columnar::column::Scalar;
use oteld_columnar::model::{AnyValue, Signal};
use oteld_columnar::page::{RecordBuilder, Records, TextCell, ValueCell};

use super::attribute_cache::AttributeCache;
use super::attributes::read_key_value;
use super::redact::Redaction;
use super::wire::{Reader, WireError};
use super::{DecodeError, Decoder};
use crate::admit::AdmitError;

/// The memory of a row, of an attribute and of a distinct key, without their strings. Each includes the spare capacity of
/// the columns, and the temporary lists from which a batch is encoded.
pub(super) const ROW_BYTES: usize = 224;
const ATTRIBUTE_BYTES: usize = 48;
const KEY_BYTES: usize = 96;

/// The log records or spans of a request so far. `'m` is the lifetime of its message.
pub(super) struct Columns<'m> {
    pub(super) builder: RecordBuilder,
    cache: AttributeCache<'m>,
}

impl Columns<'_> {
    pub(super) fn finish(self) -> Result<Records, DecodeError> {
        let too_large = AdmitError::TooLargeDecoded { request_bytes_max: u32::MAX as usize };
        self.builder.finish().map_err(|_| too_large.into())
    }
}

/// An `AnyValue` message. Only nested values and byte strings are copied while they are parsed.
pub(super) enum WireValue<'m> {
    Borrowed(Scalar<'m>),
    Owned(AnyValue),
}

impl Default for WireValue<'_> {
    fn default() -> Self {
        WireValue::Borrowed(Scalar::EMPTY)
    }
}

impl WireValue<'_> {
    fn into_owned(self) -> AnyValue {
        match self {
            WireValue::Borrowed(scalar) => scalar.to_value().into_owned(),
            WireValue::Owned(value) => value,
        }
    }
}

impl Decoder<'_> {
    /// Returns empty columns for a request of `message_bytes`.
    pub(super) fn columns<'m>(
        &mut self,
        signal: Signal,
        message_bytes: usize,
    ) -> Result<Columns<'m>, DecodeError> {
        let cache = AttributeCache::for_request(message_bytes);
        self.ticket.charge(cache.memory_bytes())?;
        // The strings of a message fit without growing the buffer. They are charged as they fill it.
        Ok(Columns { builder: RecordBuilder::new(signal, message_bytes), cache })
    }

    /// Copies a string after applying the masks.
    #[inline]
    pub(super) fn add_text(
        &mut self,
        builder: &mut RecordBuilder,
        text: &str,
    ) -> Result<TextCell, DecodeError> {
        let text = self.apply_masks(text);
        self.ticket.charge(text.len())?;
        Ok(builder.add_text(&text))
    }

    /// Same as [`Decoder::add_text`], for the bytes of a string field.
    #[inline]
    pub(super) fn add_utf8(
        &mut self,
        builder: &mut RecordBuilder,
        bytes: &[u8],
    ) -> Result<TextCell, DecodeError> {
        let text = self.utf8(bytes)?;
        self.add_text(builder, &text)
    }

    /// Merges an `AnyValue` into `value`.
    #[inline]
    pub(super) fn merge_value<'m>(
        &mut self,
        value: &mut WireValue<'m>,
        reader: Reader<'m>,
    ) -> Result<(), DecodeError> {
        if let WireValue::Borrowed(scalar) = value
            && let Some(merged) = merge_scalar(*scalar, reader)?
        {
            *scalar = merged;
            return Ok(());
        }
        let mut owned = std::mem::take(value).into_owned();
        self.any_value(&mut owned, reader)?;
        *value = WireValue::Owned(owned);
        Ok(())
    }

    /// Copies a log body after redaction.
    pub(super) fn add_body(
        &mut self,
        builder: &mut RecordBuilder,
        body: WireValue<'_>,
    ) -> Result<ValueCell, DecodeError> {
        match body {
            WireValue::Borrowed(Scalar::Text(text)) => {
                let redacted = self.redact_json("", text)?;
                Ok(self.add_text(builder, redacted.as_deref().unwrap_or(text))?.into())
            }
            WireValue::Borrowed(scalar) => Ok(builder.add_scalar(scalar)),
            WireValue::Owned(mut value) => {
                self.redact_value(&mut value)?;
                self.add_value(builder, WireValue::Owned(value))
            }
        }
    }

    /// Appends a `KeyValue` to `attributes`, unless a redaction rule drops it.
    #[inline]
    pub(super) fn add_key_value<'m>(
        &mut self,
        Columns { builder, cache }: &mut Columns<'m>,
        attributes: &mut Vec<AttributeCell>,
        reader: Reader<'m>,
    ) -> Result<(), DecodeError> {
        self.ticket.charge(ATTRIBUTE_BYTES)?;
        let encoded = reader.remaining();
        let slot = cache.slot(encoded);
        if let Some(Some((known, attribute))) = slot
            && *known == encoded
        {
            attributes.push(*attribute);
            return Ok(());
        }
        let earlier = self.redaction.take();
        let Some(attribute) = self.decode_key_value(builder, reader)? else { return Ok(()) };
        // A later use from the cache would not note the removal.
        let is_cacheable = self.redaction.get() != Redaction::Removed;
        self.note(earlier);
        attributes.push(attribute);
        // Each use of a nested value must be charged: a batch stores it once per row, and a flush decodes each copy.
        let (_, value) = builder.attribute(attribute);
        if let Some(slot) = slot
            && is_cacheable
            && !matches!(builder.value(value), Scalar::Other(_))
        {
            *slot = Some((encoded, attribute));
        }
        Ok(())
    }

    fn decode_key_value(
        &mut self,
        builder: &mut RecordBuilder,
        reader: Reader<'_>,
    ) -> Result<Option<AttributeCell>, DecodeError> {
        let mut value = WireValue::default();
        let name = read_key_value(reader, |message| self.merge_value(&mut value, message))?;
        let name = self.utf8(name)?;
        self.add_redacted_attribute(builder, &name, value)
    }

    /// Copies an attribute after redaction, unless a rule drops it.
    #[inline]
    pub(super) fn add_redacted_attribute(
        &mut self,
        builder: &mut RecordBuilder,
        name: &str,
        mut value: WireValue<'_>,
    ) -> Result<Option<AttributeCell>, DecodeError> {
        if self.redactor.is_some() {
            let mut owned = value.into_owned();
            if !self.redact_attribute(&[name], &mut owned)? {
                return Ok(None);
            }
            value = WireValue::Owned(owned);
        }
        self.add_attribute(builder, name, value).map(Some)
    }

    /// Copies an attribute that is already redacted.
    #[inline]
    pub(super) fn add_attribute(
        &mut self,
        builder: &mut RecordBuilder,
        key: &str,
        value: WireValue<'_>,
    ) -> Result<AttributeCell, DecodeError> {
        let value = self.add_value(builder, value)?;
        let key_count = builder.key_count();
        let attribute = builder.add_attribute(key, value);
        if builder.key_count() > key_count {
            self.ticket.charge(KEY_BYTES + key.len())?;
        }
        Ok(attribute)
    }

    #[inline]
    fn add_value(
        &mut self,
        builder: &mut RecordBuilder,
        value: WireValue<'_>,
    ) -> Result<ValueCell, DecodeError> {
        // The contents of a nested value were charged when it was parsed.
        self.ticket.charge(match &value {
            WireValue::Borrowed(Scalar::Text(text)) => text.len(),
            WireValue::Borrowed(_) => 0,
            WireValue::Owned(AnyValue::String(text)) => text.len(),
            WireValue::Owned(owned) => size_of_val(owned),
        })?;
        Ok(match value {
            WireValue::Borrowed(scalar) => builder.add_scalar(scalar),
            WireValue::Owned(owned) => builder.add_value(owned),
        })
    }
}

/// Same as [`Decoder::any_value`] for a value that can be borrowed. Returns `None` at the first field with another type
/// or with invalid UTF-8.
#[inline]
fn merge_scalar<'m>(mut value: Scalar<'m>, mut reader: Reader<'m>) -> Result<Option<Scalar<'m>>, WireError> {
    while let Some(key) = reader.key()? {
        value = match key.number {
            1 => match std::str::from_utf8(reader.bytes(key)?) {
                Ok(text) => Scalar::Text(text),
                Err(_) => return Ok(None),
            },
            2 => Scalar::Bool(reader.bool(key)?),
            3 => Scalar::Int(reader.varint(key)? as i64),
            4 => Scalar::Double(reader.double(key)?),
            _ => return Ok(None),
        };
    }
    Ok(Some(value))
}
