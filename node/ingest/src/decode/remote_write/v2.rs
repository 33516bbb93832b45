//! The messages of remote write 2.0, whose strings are references into a symbol table.

use super::rows::RowBuilder;
use super::{DecodeError, Decoder, Label, Metadata, Reader, unix_nanos};
use crate::decode::unknown;

/// Field numbers of `Request`. The first is reserved, because 1.0 has its series there.
const V1_TIME_SERIES: u32 = 1;
const SYMBOLS: u32 = 4;
const TIME_SERIES: u32 = 5;

/// Reads an `io.prometheus.write.v2.Request`. The symbols may follow the series, so it takes two passes.
pub(super) fn decode<'m>(builder: &mut RowBuilder<'_, 'm>, message: Reader<'m>) -> Result<(), DecodeError> {
    let mut reader = message;
    let mut symbols = Symbols(Vec::new());
    while let Some(key) = reader.key()? {
        match key.number {
            V1_TIME_SERIES => return Err(DecodeError::RemoteWrite("it has the fields of version 1.0")),
            SYMBOLS => builder.decoder.push(&mut symbols.0, std::str::from_utf8(reader.bytes(key)?).ok())?,
            _ => reader.skip(key)?,
        }
    }
    if symbols.0.first().is_some_and(|first| *first != Some("")) {
        return Err(DecodeError::RemoteWrite("the first symbol is not the empty string"));
    }
    let mut reader = message;
    while let Some(key) = reader.key()? {
        match key.number {
            TIME_SERIES => {
                let series = reader.message(key)?;
                let decoded = symbols.time_series(builder, series);
                builder.isolate_series(decoded, series)?;
            }
            _ => reader.skip(key)?,
        }
    }
    if builder.rows.is_empty() {
        builder.decoder.reject_if_unknown(&unknown::WRITE_REQUEST_V2, message)?;
    }
    Ok(())
}

/// `None` stands for a symbol that is not UTF-8.
struct Symbols<'m>(Vec<Option<&'m str>>);

impl<'m> Symbols<'m> {
    /// Charges each use, as if the request repeated the string. Otherwise a small request could reference a long symbol
    /// millions of times, each of which is copied or hashed.
    #[inline]
    fn get(&self, decoder: &mut Decoder<'_>, reference: u64) -> Result<&'m str, DecodeError> {
        let Some(symbol) = self.0.get(reference as u32 as usize) else {
            return Err(DecodeError::RemoteWrite("a reference is outside the symbol table"));
        };
        let symbol = symbol.ok_or(DecodeError::RemoteWrite("a symbol is not UTF-8"))?;
        decoder.ticket.charge(symbol.len())?;
        Ok(symbol)
    }

    /// Same as [`Symbols::get`], for a help text or a unit. One that is not UTF-8 is omitted, so that the samples are stored.
    fn get_metadata(&self, decoder: &mut Decoder<'_>, reference: u64) -> Result<&'m str, DecodeError> {
        if self.0.get(reference as u32 as usize) == Some(&None) {
            Ok("")
        } else {
            self.get(decoder, reference)
        }
    }

    fn time_series(&self, builder: &mut RowBuilder<'_, 'm>, message: Reader<'m>) -> Result<(), DecodeError> {
        let mut reader = message;
        let mut pairs = LabelPairs(None);
        let mut metadata = Metadata::default();
        let mut created_unix_nano = 0;
        while let Some(key) = reader.key()? {
            match key.number {
                1 => reader.repeated_varint(key, |reference| {
                    match pairs.push(self.get(&mut builder.decoder, reference)?) {
                        Some(("", _)) => Err(DecodeError::RemoteWrite("a label has no name")),
                        Some(label) => builder.label(label),
                        None => Ok(()),
                    }
                })?,
                2 => builder.sample(reader.message(key)?)?,
                3 => builder.histogram(reader.message(key)?)?,
                4 => {
                    let decoded = self.exemplar(builder, reader.message(key)?);
                    builder.isolate_exemplar(decoded)?;
                }
                5 => self.metadata(&mut builder.decoder, &mut metadata, reader.message(key)?)?,
                // Release candidate 4 of the specification moved the start timestamp from here into the samples.
                6 => created_unix_nano = unix_nanos(reader.varint(key)?),
                _ => reader.skip(key)?,
            }
        }
        pairs.finish()?;
        if !builder.has_points() {
            builder.decoder.reject_if_unknown(&unknown::TIME_SERIES_V2, message)?;
        }
        builder.set_default_start_time(created_unix_nano);
        builder.finish_series(metadata, None)
    }

    fn exemplar(&self, builder: &mut RowBuilder<'_, 'm>, mut reader: Reader<'m>) -> Result<(), DecodeError> {
        let mut pairs = LabelPairs(None);
        let mut labels = Vec::new();
        let mut value = 0.0;
        let mut time_unix_nano = 0;
        while let Some(key) = reader.key()? {
            match key.number {
                1 => reader.repeated_varint(key, |reference| {
                    let label = pairs.push(self.get(&mut builder.decoder, reference)?);
                    label.map_or(Ok(()), |label| builder.decoder.push(&mut labels, label))
                })?,
                2 => value = reader.double(key)?,
                3 => time_unix_nano = unix_nanos(reader.varint(key)?),
                _ => reader.skip(key)?,
            }
        }
        pairs.finish()?;
        builder.exemplar(&labels, value, time_unix_nano)
    }

    fn metadata(
        &self,
        decoder: &mut Decoder<'_>,
        metadata: &mut Metadata<'m>,
        mut reader: Reader<'m>,
    ) -> Result<(), DecodeError> {
        while let Some(key) = reader.key()? {
            match key.number {
                1 => metadata.type_code = reader.varint(key)?,
                3 => metadata.help = self.get_metadata(decoder, reader.varint(key)?)?,
                4 => metadata.unit = self.get_metadata(decoder, reader.varint(key)?)?,
                _ => reader.skip(key)?,
            }
        }
        Ok(())
    }
}

/// Pairs alternating names and values. Holds a name that awaits its value.
struct LabelPairs<'m>(Option<&'m str>);

impl<'m> LabelPairs<'m> {
    fn push(&mut self, symbol: &'m str) -> Option<Label<'m>> {
        let name = self.0.take();
        self.0 = name.is_none().then_some(symbol);
        Some((name?, symbol))
    }

    fn finish(self) -> Result<(), DecodeError> {
        self.0.map_or(Ok(()), |_| Err(DecodeError::RemoteWrite("labels_refs has an odd length")))
    }
}
