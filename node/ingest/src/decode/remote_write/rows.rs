//! Collects the items of each `TimeSeries` of either version, and turns them into rows.

use std::collections::BTreeMap;
use std::mem::take;

use oteld_columnar::batch::SeriesRef;
use oteld_columnar::column::canonical::attributes_bytes;
use oteld_columnar::model::metric::FLAG_NO_RECORDED_VALUE;
use oteld_columnar::model::remote_write::{Auxiliary, HaReplica, NAME_KEY};
use oteld_columnar::model::{Attributes, Exemplar, MetricRow, Point, PointValue};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::series::{Lookup, SeriesFactory, SeriesParts, service_of_job};
use super::{
    DecodeError, Decoder, Label, Metadata, NANOS_PER_MILLI, Reader, RemoteWriteOptions, STALE_MARKER,
    empty_point, histogram, unix_nanos,
};
use crate::decode::rejects::Reason;

/// Metadata has no timestamp. Its arrival time is rounded down to this, so that frequent repetitions are stored once.
const METADATA_INTERVAL_NANOS: u64 = 60_000 * NANOS_PER_MILLI;

/// The state of decoding one request, whose bytes have the lifetime `'m`.
pub(super) struct RowBuilder<'a, 'm> {
    pub(super) decoder: Decoder<'a>,
    pub(super) rows: Vec<MetricRow<SeriesRef>>,
    options: &'a RemoteWriteOptions,
    factory: SeriesFactory<'m>,
    current: TimeSeries<'m>,
}

/// The `TimeSeries` that is being read. Its buffers are reused.
#[derive(Default)]
struct TimeSeries<'m> {
    name: &'m str,
    replica: HaReplica,
    /// The other labels.
    labels: Vec<Label<'m>>,
    points: Vec<Point>,
    exemplars: Vec<Exemplar>,
    rejected: BTreeMap<Reason, u64>,
}

impl<'a, 'm> RowBuilder<'a, 'm> {
    pub(super) fn new(decoder: Decoder<'a>, options: &'a RemoteWriteOptions) -> Self {
        let (rows, current) = Default::default();
        let factory = SeriesFactory::new(options.metadata_flag);
        RowBuilder { decoder, rows, options, factory, current }
    }

    #[inline]
    pub(super) fn label(&mut self, (name, value): Label<'m>) -> Result<(), DecodeError> {
        let current = &mut self.current;
        let options = self.options;
        match name {
            // An empty label is equivalent to an absent one.
            _ if value.is_empty() => {}
            NAME_KEY => current.name = value,
            _ if options.ha_replica_labels.iter().any(|label| label == name) => {
                current.replica = HaReplica::named(value.as_bytes());
            }
            _ => {
                if current.labels.len() == current.labels.capacity() {
                    self.decoder.ticket.charge(2 * size_of_val(&current.labels[..]))?;
                }
                current.labels.push((name, value));
            }
        }
        Ok(())
    }

    /// Reads a `Sample`.
    #[inline]
    pub(super) fn sample(&mut self, mut reader: Reader<'_>) -> Result<(), DecodeError> {
        let mut value = 0.0;
        let mut time_unix_nano = 0;
        let mut start_time_unix_nano = 0;
        while let Some(key) = reader.key()? {
            match key.number {
                1 => value = reader.double(key)?,
                2 => time_unix_nano = unix_nanos(reader.varint(key)?),
                3 => start_time_unix_nano = unix_nanos(reader.varint(key)?),
                _ => reader.skip(key)?,
            }
        }
        let (flags, value) = match value.to_bits() {
            STALE_MARKER => (FLAG_NO_RECORDED_VALUE, PointValue::None),
            _ => (0, PointValue::Double(value)),
        };
        self.point(Point { time_unix_nano, start_time_unix_nano, flags, value, exemplars: Vec::new() })
    }

    /// Reads a `Histogram`.
    pub(super) fn histogram(&mut self, reader: Reader<'_>) -> Result<(), DecodeError> {
        match histogram::decode(&mut self.decoder, reader)? {
            Ok(point) => self.point(point)?,
            Err(reason) => self.reject(reason),
        }
        Ok(())
    }

    #[inline]
    fn point(&mut self, point: Point) -> Result<(), DecodeError> {
        if point.time_unix_nano == 0 {
            self.reject(Reason::PointTime);
        } else {
            self.decoder.ticket.charge(size_of::<Point>() + size_of::<MetricRow<SeriesRef>>())?;
            self.current.points.push(point);
        }
        Ok(())
    }

    pub(super) fn exemplar(
        &mut self,
        labels: &[Label<'_>],
        value: f64,
        time_unix_nano: u64,
    ) -> Result<(), DecodeError> {
        if time_unix_nano == 0 {
            self.reject(Reason::PointTime);
            return Ok(());
        }
        let decoder = &mut self.decoder;
        let mut trace_id = [0; 16];
        let mut span_id = [0; 8];
        let mut filtered_attributes = Attributes::default();
        for &(name, text) in labels.iter().filter(|(_, text)| !text.is_empty()) {
            // As in OTLP, masks do not apply to ids. A rule that names the label does.
            let has_rule = decoder.redactor.is_some_and(|redactor| redactor.action(name).is_some());
            match (name, parse_id(text), parse_id(text)) {
                ("trace_id", Some(id), _) if !has_rule => trace_id = id,
                ("span_id", _, Some(id)) if !has_rule => span_id = id,
                _ => decoder.push_label(&mut filtered_attributes, (name, text))?,
            }
        }
        let value = PointValue::Double(value);
        decoder.ticket.charge(size_of::<Exemplar>() + size_of::<MetricRow<SeriesRef>>())?;
        decoder.push(
            &mut self.current.exemplars,
            Exemplar { time_unix_nano, value, trace_id, span_id, filtered_attributes },
        )
    }

    /// Takes the result of reading the series `message`. If it is malformed, rejects its samples, histograms and exemplars.
    #[inline]
    pub(super) fn isolate_series(
        &mut self,
        result: Result<(), DecodeError>,
        message: Reader<'_>,
    ) -> Result<(), DecodeError> {
        if self.decoder.isolate(result, message, &[&[2, 3, 4]])?.is_none() {
            self.current = TimeSeries::default();
            self.decoder.rejects.set_service(None);
        }
        Ok(())
    }

    /// Takes the result of reading an exemplar, which is rejected alone if it is malformed.
    pub(super) fn isolate_exemplar(&mut self, result: Result<(), DecodeError>) -> Result<(), DecodeError> {
        match result {
            Err(DecodeError::Protobuf(_) | DecodeError::RemoteWrite(_)) => self.reject(Reason::Exemplar),
            result => result?,
        }
        Ok(())
    }

    #[cold]
    fn reject(&mut self, reason: Reason) {
        *self.current.rejected.entry(reason).or_default() += 1;
    }

    pub(super) fn set_default_start_time(&mut self, start_time_unix_nano: u64) {
        for point in self.current.points.iter_mut().filter(|point| point.start_time_unix_nano == 0) {
            point.start_time_unix_nano = start_time_unix_nano;
        }
    }

    /// Returns whether the current series has samples or histograms.
    #[inline]
    pub(super) fn has_points(&self) -> bool {
        !self.current.points.is_empty()
    }

    /// Returns false if [`Self::add_points`] suffices to finish a cached series.
    #[inline]
    pub(super) fn needs_labels(&self) -> bool {
        !self.current.exemplars.is_empty() || !self.current.rejected.is_empty()
    }

    #[inline]
    pub(super) fn add_points(&mut self, series: SeriesRef) {
        let last = self.current.points.pop();
        self.rows
            .extend(self.current.points.drain(..).map(|point| MetricRow { series: series.clone(), point }));
        self.rows.extend(last.map(|point| MetricRow { series, point }));
    }

    /// Adds the rows of the current series. `found` is the result of a cache lookup of its undecoded labels, if any.
    pub(super) fn finish_series(
        &mut self,
        metadata: Metadata<'m>,
        found: Option<Lookup>,
    ) -> Result<(), DecodeError> {
        let current = &mut self.current;
        let name = take(&mut current.name);
        let replica = take(&mut current.replica);
        let mut labels = take(&mut current.labels);
        while let Some((reason, count)) = current.rejected.pop_first() {
            self.decoder.rejects.add(reason, count, name);
        }
        let parts = SeriesParts { auxiliary: None, name, labels: &labels, metadata };
        match current.points.len() + current.exemplars.len() {
            0 => self.add_metadata(name, metadata)?,
            items if name.is_empty() => {
                *current = TimeSeries::default();
                self.decoder.rejects.add(Reason::MetricName, items as u64, name);
            }
            _ => {
                self.add_samples(parts, replica, found)?;
                self.add_exemplars(parts)?;
            }
        }
        if self.decoder.rejects.needs_service() {
            let job = labels.iter().find(|(name, _)| *name == "job").map_or("", |(_, job)| *job);
            let service = service_of_job(&mut self.decoder, job)?;
            self.decoder.rejects.set_service(service.as_deref());
        }
        labels.clear();
        self.current.labels = labels;
        Ok(())
    }

    fn add_samples(
        &mut self,
        parts: SeriesParts<'_, 'm>,
        replica: HaReplica,
        found: Option<Lookup>,
    ) -> Result<(), DecodeError> {
        if !self.current.points.is_empty() {
            // Labels with a replica are never cached in undecoded form, because a hit would not tell the replica.
            let found = found.filter(|_| replica == HaReplica::default());
            let series = self.factory.resolve(&mut self.decoder, parts, found)?;
            self.current.points.iter_mut().for_each(|point| point.flags |= replica.flags());
            self.add_points(series);
        }
        Ok(())
    }

    fn add_exemplars(&mut self, parts: SeriesParts<'_, 'm>) -> Result<(), DecodeError> {
        if !self.current.exemplars.is_empty() {
            let parts =
                SeriesParts { auxiliary: Some(Auxiliary::Exemplars), metadata: Metadata::default(), ..parts };
            let series = self.factory.resolve(&mut self.decoder, parts, None)?;
            let points = self.current.exemplars.drain(..).map(exemplar_point);
            self.rows.extend(points.map(|point| MetricRow { series: series.clone(), point }));
        }
        Ok(())
    }

    /// Adds metadata that arrived without samples.
    pub(super) fn add_metadata(
        &mut self,
        family: &'m str,
        metadata: Metadata<'m>,
    ) -> Result<(), DecodeError> {
        if family.is_empty() || metadata == Metadata::default() {
            return Ok(());
        }
        let parts = SeriesParts { auxiliary: Some(Auxiliary::Metadata), name: family, labels: &[], metadata };
        let series = self.factory.resolve(&mut self.decoder, parts, None)?;
        let arrived = self.decoder.occurrence.arrived_unix_nano;
        self.decoder.uses_arrival_time = true;
        let point = empty_point(arrived - arrived % METADATA_INTERVAL_NANOS);
        self.decoder.push(&mut self.rows, MetricRow { series, point })
    }
}

/// Parses an id only if queries would return the same text for it.
fn parse_id<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut id = [0; N];
    hex::decode_to_slice(text, &mut id).ok()?;
    (id != [0; N] && !text.bytes().any(|byte| byte.is_ascii_uppercase())).then_some(id)
}

/// Wraps an exemplar in a point. A native histogram can have several exemplars in one millisecond, so a hash of the
/// content fills the nanoseconds: copies then have one key, and different exemplars almost never do.
fn exemplar_point(exemplar: Exemplar) -> Point {
    let seed = if let PointValue::Double(value) = exemplar.value { value.to_bits() } else { 0 };
    let mut content = attributes_bytes(&exemplar.filtered_attributes);
    content.extend(exemplar.trace_id.iter().chain(&exemplar.span_id));
    let time_unix_nano =
        exemplar.time_unix_nano.saturating_add(xxh3_64_with_seed(&content, seed) % NANOS_PER_MILLI);
    Point { exemplars: vec![exemplar], ..empty_point(time_unix_nano) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An exemplar that is resent across an upgrade must keep its time.
    #[test]
    fn the_offsets_of_exemplars_are_pinned() {
        let exemplar = Exemplar {
            time_unix_nano: 0,
            value: PointValue::Double(0.5),
            trace_id: [3; 16],
            span_id: [4; 8],
            filtered_attributes: [("user", "7")].into_iter().collect(),
        };
        assert_eq!(exemplar_point(exemplar).time_unix_nano, 421_516);
    }
}
