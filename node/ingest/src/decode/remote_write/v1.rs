//! The messages of remote write 1.0, with the exemplars, native histograms and metadata that Prometheus adds to them.

use super::rows::RowBuilder;
use super::{DecodeError, Label, Metadata, Reader, unix_nanos};
use crate::decode::malformed::ITEM;
use crate::decode::unknown;

/// The field of `TimeSeries` and `Exemplar` that has the labels.
const LABELS: u32 = 1;

/// Reads a `prometheus.WriteRequest`.
pub(super) fn decode<'m>(
    builder: &mut RowBuilder<'_, 'm>,
    mut reader: Reader<'m>,
) -> Result<(), DecodeError> {
    builder.decoder.reject_if_unknown(&unknown::WRITE_REQUEST_V1, reader)?;
    while let Some(key) = reader.key()? {
        match key.number {
            1 => {
                let message = reader.message(key)?;
                let decoded = time_series(builder, message);
                builder.isolate_series(decoded, message)?;
            }
            3 => {
                let message = reader.message(key)?;
                let decoded = metadata(builder, message);
                builder.decoder.isolate(decoded, message, ITEM)?;
            }
            _ => reader.skip(key)?,
        }
    }
    Ok(())
}

fn time_series<'m>(builder: &mut RowBuilder<'_, 'm>, message: Reader<'m>) -> Result<(), DecodeError> {
    let mut reader = message;
    // The labels usually come first, and their undecoded bytes are then the key of the series cache.
    let mut cache_key = Some(reader.take_repeated(LABELS));
    while let Some(key) = reader.key()? {
        match key.number {
            LABELS => cache_key = reader.skip(key).map(|()| None)?,
            2 => builder.sample(reader.message(key)?)?,
            3 => {
                let decoded = exemplar(builder, reader.message(key)?);
                builder.isolate_exemplar(decoded)?;
            }
            4 => builder.histogram(reader.message(key)?)?,
            _ => reader.skip(key)?,
        }
    }
    if !builder.has_points() {
        builder.decoder.reject_if_unknown(&unknown::TIME_SERIES_V1, message)?;
    }
    let found = match cache_key.map(|key| builder.decoder.series.find(key)) {
        Some(Ok(series)) if !builder.needs_labels() => {
            builder.add_points(series);
            return Ok(());
        }
        found => found,
    };
    let mut reader = message;
    while let Some(key) = reader.key()? {
        match key.number {
            LABELS => builder.label(label(reader.message(key)?)?)?,
            _ => reader.skip(key)?,
        }
    }
    builder.finish_series(Metadata::default(), found)
}

fn label(mut reader: Reader<'_>) -> Result<Label<'_>, DecodeError> {
    let mut name = "";
    let mut value = "";
    while let Some(key) = reader.key()? {
        match key.number {
            1 => name = reader.string(key)?,
            2 => value = reader.string(key)?,
            _ => reader.skip(key)?,
        }
    }
    Ok((name, value))
}

fn exemplar(builder: &mut RowBuilder<'_, '_>, mut reader: Reader<'_>) -> Result<(), DecodeError> {
    let mut labels = Vec::new();
    let mut value = 0.0;
    let mut time_unix_nano = 0;
    while let Some(key) = reader.key()? {
        match key.number {
            LABELS => builder.decoder.push(&mut labels, label(reader.message(key)?)?)?,
            2 => value = reader.double(key)?,
            3 => time_unix_nano = unix_nanos(reader.varint(key)?),
            _ => reader.skip(key)?,
        }
    }
    builder.exemplar(&labels, value, time_unix_nano)
}

/// Reads a `prometheus.MetricMetadata`.
fn metadata<'m>(builder: &mut RowBuilder<'_, 'm>, mut reader: Reader<'m>) -> Result<(), DecodeError> {
    let mut family = "";
    let mut metadata = Metadata::default();
    while let Some(key) = reader.key()? {
        match key.number {
            1 => metadata.type_code = reader.varint(key)?,
            2 => family = reader.string(key)?,
            4 => metadata.help = reader.string(key)?,
            5 => metadata.unit = reader.string(key)?,
            _ => reader.skip(key)?,
        }
    }
    builder.add_metadata(family, metadata)
}
