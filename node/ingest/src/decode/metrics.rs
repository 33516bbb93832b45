//! Metrics (opentelemetry/proto/metrics/v1).

use std::sync::Arc;

use oteld_columnar::batch::{CacheMiss, SeriesRef};
use oteld_columnar::column::canonical::origin_bytes;
use oteld_columnar::model::identity::{SeriesIds, kind_code};
use oteld_columnar::model::metric::STATISTICS_SCOPE;
use oteld_columnar::model::{Attributes, Metric, MetricKind, MetricRow, Series, Signal, Temporality};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::attributes::Origin;
use super::malformed::{ITEM, otlp_items};
use super::points::{DecodedPoint, PointType};
use super::redact::Redaction;
use super::rejects::Reason;
use super::wire::Reader;
use super::{ARC_BYTES, DecodeError, Decoder, unknown};
use crate::identity::{DELTA_BYTES, Notes, PointBlock, separate_writers};

type MetricRows = Vec<MetricRow<SeriesRef>>;

/// Reads an `ExportMetricsServiceRequest`.
pub(super) fn decode(decoder: &mut Decoder<'_>, mut reader: Reader<'_>) -> Result<MetricRows, DecodeError> {
    let mut rows = Vec::new();
    let mut blocks = Vec::new();
    while let Some(key) = reader.key()? {
        if key.number != 1 {
            reader.skip(key)?;
            continue;
        }
        let block_start = rows.len();
        let mut deltas = Vec::new();
        let message = reader.message(key)?;
        decoder.resource_group(Signal::Metrics, message, |decoder, origin, items| {
            let origin_hash = xxh3_128(&origin_bytes(&origin.resource, &origin.scope));
            let moves_deltas = moves_deltas(origin);
            let may_be_shared = origin.resource.attributes.get("service.instance.id").is_none();
            for item in items {
                let first = rows.len();
                let decoded = decoder.metric(&mut rows, origin, origin_hash, item);
                let temporality = decoder.isolate(decoded, item, &otlp_items(Signal::Metrics)[2..])?;
                if temporality != Some(Temporality::Delta) && may_be_shared {
                    separate_writers(&mut rows[first..]);
                } else if temporality == Some(Temporality::Delta) && moves_deltas {
                    decoder.ticket.charge((rows.len() - first) * DELTA_BYTES)?;
                    decoder.push(&mut deltas, first..rows.len())?;
                }
            }
            Ok(())
        })?;
        if !deltas.is_empty() {
            // The series cache hides which of the other points have lost text, so any rule gives the block a secret.
            let secret = decoder.redactor.map(|_| decoder.conceal(0, xxh3_64(message.remaining())));
            let delta_secrets = std::mem::take(&mut decoder.delta_secrets);
            decoder.push(
                &mut blocks,
                PointBlock { rows: block_start..rows.len(), deltas, secret, delta_secrets },
            )?;
        }
    }
    decoder.notes = Notes::Points(blocks);
    Ok(rows)
}

/// Imported statistics keep their times, or they would add to those that a front computes from the same spans.
fn moves_deltas(origin: &Origin) -> bool {
    *origin.scope.name != *STATISTICS_SCOPE
}

/// A `Metric` message. Its descriptor is decoded only if a series is not cached or a point is rejected.
struct LazyMetric<'a> {
    origin: &'a Origin,
    message: Reader<'a>,
    kind: MetricKind,
    /// A hash of the resource, the scope and the descriptor.
    hash: u128,
    decoded: Option<Result<(Arc<Metric>, SeriesIds), DecodeError>>,
}

/// The `data` oneof of a metric. Its points stay undecoded until the metric's final kind is known.
struct Data<'a> {
    field: u32,
    temporality: Temporality,
    monotonic: bool,
    points: Vec<Reader<'a>>,
}

impl Data<'_> {
    fn point_type(&self) -> PointType {
        match self.field {
            5 | 7 => PointType::Number,
            9 => PointType::Histogram,
            10 => PointType::ExponentialHistogram,
            _ => PointType::Summary,
        }
    }

    fn kind(&self) -> MetricKind {
        let monotonic = self.monotonic;
        let temporality = self.temporality;
        match self.field {
            5 => MetricKind::Gauge,
            7 => MetricKind::Sum { monotonic, temporality },
            9 => MetricKind::Histogram { temporality },
            10 => MetricKind::ExponentialHistogram { temporality },
            _ => MetricKind::Summary,
        }
    }
}

impl Decoder<'_> {
    /// Appends the points of a metric to `rows`, and returns their temporality.
    fn metric(
        &mut self,
        rows: &mut MetricRows,
        origin: &Origin,
        origin_hash: u128,
        message: Reader<'_>,
    ) -> Result<Temporality, DecodeError> {
        let mut reader = message;
        let mut hash = origin_hash;
        let mut data = None::<Data<'_>>;
        while let Some(key) = reader.key()? {
            match key.number {
                field @ (1..=3 | 12) => hash = self.chain(hash, field as u8, reader.bytes(key)?),
                field @ (5 | 7 | 9 | 10 | 11) => {
                    let current = match data.take() {
                        Some(current) if current.field == field => current,
                        replaced => {
                            self.check_points(replaced)?;
                            let temporality = Temporality::Unspecified;
                            let points = Vec::new();
                            Data { field, temporality, monotonic: false, points }
                        }
                    };
                    data = Some(self.data(current, reader.message(key)?)?);
                }
                _ => reader.skip(key)?,
            }
        }
        let kind = data.as_ref().map_or(MetricKind::Gauge, Data::kind);
        let hash = self.chain(hash, 0, &kind_code(kind));
        let mut metric = LazyMetric { origin, message, kind, hash, decoded: None };
        let temporality = data.as_ref().map_or(Temporality::Unspecified, |data| data.temporality);
        let decoded = match data {
            Some(data) if !data.points.is_empty() => {
                if self.redactor.is_some() && temporality == Temporality::Delta && moves_deltas(origin) {
                    self.deltas_with_secrets(rows, &mut metric, &data)
                } else {
                    self.points(rows, &mut metric, data.point_type(), &data.points)
                }
            }
            // A malformed descriptor is reported even without points.
            Some(_) => self.descriptor(&mut metric).map(drop),
            None if self.reject_if_unknown(&unknown::METRIC, message)? => {
                self.descriptor(&mut metric).map(drop)
            }
            None => self.reject(&mut metric, Reason::MetricData, 0),
        };
        decoded.map(|()| temporality)
    }

    /// Extends `hash` by a field.
    fn chain(&mut self, hash: u128, field: u8, bytes: &[u8]) -> u128 {
        self.series_key.clear();
        [&hash.to_le_bytes()[..], &[field], bytes].into_iter().for_each(|part| self.series_key.push(part));
        xxh3_128(self.series_key.bytes())
    }

    fn descriptor<'m>(
        &mut self,
        lazy: &'m mut LazyMetric<'_>,
    ) -> Result<&'m (Arc<Metric>, SeriesIds), DecodeError> {
        let LazyMetric { origin, message, kind, decoded, .. } = lazy;
        // An error is kept too, or each point would decode a malformed descriptor again.
        let decoded = decoded.get_or_insert_with(|| {
            let metric = self.decode_descriptor(*message, *kind)?;
            let ids = origin.ids.metric(&metric);
            Ok((Arc::new(metric), ids))
        });
        decoded.as_ref().map_err(DecodeError::clone)
    }

    fn decode_descriptor(&mut self, mut reader: Reader<'_>, kind: MetricKind) -> Result<Metric, DecodeError> {
        let empty = self.empty_string.clone();
        let name = empty.clone();
        let unit = empty.clone();
        let mut metric = Metric { name, unit, description: empty, kind, metadata: Attributes::default() };
        while let Some(key) = reader.key()? {
            match key.number {
                1 => metric.name = self.read_string(&mut reader, key)?,
                2 => metric.description = self.read_masked(&mut reader, key)?,
                3 => metric.unit = self.read_string(&mut reader, key)?,
                12 => self.key_value(&mut metric.metadata, reader.message(key)?)?,
                _ => reader.skip(key)?,
            }
        }
        Ok(metric)
    }

    fn reject(
        &mut self,
        metric: &mut LazyMetric<'_>,
        reason: Reason,
        points: u64,
    ) -> Result<(), DecodeError> {
        let name = &self.descriptor(metric)?.0.name;
        self.rejects.add(
            if name.is_empty() && points > 0 { Reason::MetricName } else { reason },
            points,
            name,
        );
        Ok(())
    }

    /// Merges the fields of a `Gauge`, `Sum`, `Histogram`, `ExponentialHistogram` or `Summary`.
    fn data<'m>(&mut self, mut data: Data<'m>, mut reader: Reader<'m>) -> Result<Data<'m>, DecodeError> {
        self.reject_if_unknown(&unknown::METRIC_DATA, reader)?;
        while let Some(key) = reader.key()? {
            match (key.number, data.field) {
                (1, _) => self.push(&mut data.points, reader.message(key)?)?,
                (2, 7 | 9 | 10) => data.temporality = temporality(reader.int32(key)?),
                (3, 7) => data.monotonic = reader.bool(key)?,
                _ => reader.skip(key)?,
            }
        }
        Ok(data)
    }

    /// Validates data points that are being discarded. If a metric sets its `data` oneof twice, the last
    /// value wins, but malformed bytes in the earlier one are still reported.
    fn check_points(&mut self, replaced: Option<Data<'_>>) -> Result<(), DecodeError> {
        let Some(data) = replaced else { return Ok(()) };
        let point_type = data.point_type();
        data.points.into_iter().try_for_each(|point| {
            self.point(point_type, point)?;
            self.point_attributes(point_type, point).map(drop)
        })
    }

    /// Same as [`Decoder::points`], and notes the secret of each delta whose series has lost text.
    #[cold]
    fn deltas_with_secrets(
        &mut self,
        rows: &mut MetricRows,
        lazy: &mut LazyMetric<'_>,
        data: &Data<'_>,
    ) -> Result<(), DecodeError> {
        for &reader in &data.points {
            let index = rows.len();
            self.points(rows, lazy, data.point_type(), &[reader])?;
            if rows.len() == index {
                continue;
            }
            // The attributes of a cached series were not decoded. Only they count, because exemplars identify nothing.
            self.redaction.take();
            if lazy.origin.secret == 0 {
                self.point_attributes(data.point_type(), reader)?;
            }
            if lazy.origin.secret != 0 || self.redaction.get() == Redaction::Removed {
                self.ticket.charge(2 * size_of::<(usize, u64)>())?;
                let secret = self.conceal(lazy.origin.secret, xxh3_64(reader.remaining()));
                self.delta_secrets.push((index, secret));
            }
        }
        Ok(())
    }

    #[inline]
    fn points(
        &mut self,
        rows: &mut MetricRows,
        lazy: &mut LazyMetric<'_>,
        point_type: PointType,
        points: &[Reader<'_>],
    ) -> Result<(), DecodeError> {
        let mut last = None;
        for &reader in points {
            let decoded = self.add_point(rows, lazy, point_type, reader, &mut last);
            self.isolate(decoded, reader, ITEM)?;
        }
        Ok(())
    }

    /// Appends a point to `rows`, or rejects it. `last` is the last series of the metric that was not cached.
    #[inline]
    fn add_point(
        &mut self,
        rows: &mut MetricRows,
        lazy: &mut LazyMetric<'_>,
        point_type: PointType,
        reader: Reader<'_>,
        last: &mut Option<(CacheMiss, Arc<Series>)>,
    ) -> Result<(), DecodeError> {
        self.series_key.clear();
        self.series_key.push(&lazy.hash.to_le_bytes());
        let DecodedPoint { point, reject } = self.point(point_type, reader)?;
        let miss = match self.series.find(self.series_key.bytes()) {
            Ok(series) if reject.is_none() => return self.push(rows, MetricRow { series, point }),
            found => found.err(),
        };
        let attributes = self.point_attributes(point_type, reader)?;
        let origin = lazy.origin;
        let (metric, ids) = self.descriptor(lazy)?;
        let Some(miss) = miss.filter(|_| reject.is_none() && !metric.name.is_empty()) else {
            return self.reject(lazy, reject.unwrap_or(Reason::MetricName), 1);
        };
        last.take_if(|(last, _)| !last.is_same_series(miss));
        self.ticket.charge(ARC_BYTES + if last.is_none() { size_of::<Series>() + ARC_BYTES } else { 0 })?;
        let (_, series) = last.get_or_insert_with(|| {
            let id = ids.id(&attributes);
            let resource = origin.resource.clone();
            let scope = origin.scope.clone();
            (miss, Arc::new(Series { id, resource, scope, metric: metric.clone(), attributes }))
        });
        self.push(rows, MetricRow { series: SeriesRef::decoded(series.clone(), miss), point })
    }
}

fn temporality(number: i32) -> Temporality {
    match number {
        1 => Temporality::Delta,
        2 => Temporality::Cumulative,
        _ => Temporality::Unspecified,
    }
}
