//! Metrics (opentelemetry/proto/metrics/v1).

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::batch::{CacheMiss, SeriesRef};
use oteld_columnar::column::canonical::origin_bytes;
use oteld_columnar::model::identity::{SeriesIds, kind_code};
use oteld_columnar::model::metric::STATISTICS_SCOPE;
use oteld_columnar::model::{
    Attributes, Metric, MetricKind, MetricRow, Point, PointValue, Series, Signal, Temporality,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::attributes::Origin;
use super::points::{DecodedPoint, PointType};
use super::rejects::Reason;
use super::wire::Reader;
use super::{ARC_BYTES, DecodeError, Decoder, unknown};

type MetricRows = Vec<MetricRow<SeriesRef>>;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The number of nanoseconds that [`distinct_time`] chooses from. The rest of the millisecond is for [`DeltaTimes`].
const DELTA_OFFSETS: u64 = 900_000;

/// Reads an `ExportMetricsServiceRequest`.
pub(super) fn decode(decoder: &mut Decoder<'_>, mut reader: Reader<'_>) -> Result<MetricRows, DecodeError> {
    let mut rows = Vec::new();
    let mut deltas = Vec::new();
    while let Some(key) = reader.key()? {
        if key.number != 1 {
            reader.skip(key)?;
            continue;
        }
        decoder.resource_group(Signal::Metrics, reader.message(key)?, |decoder, origin, items| {
            let origin_hash = xxh3_128(&origin_bytes(&origin.resource, &origin.scope));
            // Imported statistics keep their times, or they would add to those that a front computes from the same spans.
            let moves_deltas = *origin.scope.name != *STATISTICS_SCOPE;
            for item in items {
                let first = rows.len();
                let temporality = decoder.metric(&mut rows, origin, origin_hash, item)?;
                if temporality == Temporality::Delta && moves_deltas {
                    decoder.push(&mut deltas, first..rows.len())?;
                }
            }
            Ok(())
        })?;
    }
    let points: usize = deltas.iter().map(Range::len).sum();
    decoder.ticket.charge(2 * points * size_of::<((u64, u64), u64)>())?;
    let mut times = DeltaTimes(HashMap::with_capacity(points));
    for row in deltas.into_iter().flatten() {
        let MetricRow { series, point } = &mut rows[row];
        point.time_unix_nano = times.take(series.short_id(), distinct_time(point));
    }
    Ok(rows)
}

/// Moves a delta point at a whole second to a nanosecond of the same millisecond that depends on its content.
///
/// Senders that align their steps produce equal times in separate requests. A store then keeps the points that differ, but
/// still takes equal ones for retries, however they are batched.
fn distinct_time(point: &Point) -> u64 {
    if !point.time_unix_nano.is_multiple_of(NANOS_PER_SECOND) {
        return point.time_unix_nano;
    }
    let (count, sum) = match &point.value {
        PointValue::Int(value) => (*value as u64, None),
        PointValue::Double(value) => (0, Some(*value)),
        PointValue::Histogram(histogram) => (histogram.count, histogram.sum),
        PointValue::ExponentialHistogram(histogram) => (histogram.count, histogram.sum),
        _ => return point.time_unix_nano,
    };
    let content = [point.start_time_unix_nano, count, sum.map_or(0, f64::to_bits)].map(u64::to_le_bytes);
    point.time_unix_nano + xxh3_64(content.as_flattened()) % DELTA_OFFSETS
}

/// The times that the delta points of a request occupy, by series. Each maps to a later time before which none is free.
///
/// A store keeps one point per series and time, but the deltas of one request are never retries of each other. They get
/// consecutive nanoseconds, and PromQL adds up those of one millisecond. A retry of the request gets the same times.
#[derive(Default)]
struct DeltaTimes(HashMap<(u64, u64), u64>);

impl DeltaTimes {
    /// Occupies the first free time from `time_unix_nano` on, and returns it.
    fn take(&mut self, series: u64, mut time_unix_nano: u64) -> u64 {
        let mut free = time_unix_nano;
        while let Some(later) = self.0.get(&(series, free)).filter(|later| **later > free) {
            free = *later;
        }
        // Shorten the chain, so that a crowded time takes few steps.
        while time_unix_nano < free {
            time_unix_nano = self.0.insert((series, time_unix_nano), free).unwrap_or(free);
        }
        self.0.insert((series, free), free.saturating_add(1));
        free
    }
}

/// A `Metric` message. Its descriptor is decoded only if a series is not cached or a point is rejected.
struct LazyMetric<'a> {
    origin: &'a Origin,
    message: Reader<'a>,
    kind: MetricKind,
    /// A hash of the resource, the scope and the descriptor.
    hash: u128,
    decoded: Option<(Arc<Metric>, SeriesIds)>,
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
            Some(data) if !data.points.is_empty() => self.points(rows, &mut metric, data),
            // A malformed descriptor must still fail the request.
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
        if lazy.decoded.is_none() {
            let mut reader = lazy.message;
            let empty = self.empty_string.clone();
            let name = empty.clone();
            let unit = empty.clone();
            let metadata = Attributes::default();
            let mut metric = Metric { name, unit, description: empty, kind: lazy.kind, metadata };
            while let Some(key) = reader.key()? {
                match key.number {
                    1 => metric.name = self.string(reader.string(key)?)?,
                    2 => metric.description = self.masked(reader.string(key)?)?,
                    3 => metric.unit = self.string(reader.string(key)?)?,
                    12 => self.key_value(&mut metric.metadata, reader.message(key)?)?,
                    _ => reader.skip(key)?,
                }
            }
            let ids = lazy.origin.ids.metric(&metric);
            lazy.decoded = Some((Arc::new(metric), ids));
        }
        Ok(lazy.decoded.as_ref().expect("decoded above"))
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
    /// value wins, but malformed bytes in the earlier one must still fail the request.
    fn check_points(&mut self, replaced: Option<Data<'_>>) -> Result<(), DecodeError> {
        let Some(data) = replaced else { return Ok(()) };
        let point_type = data.point_type();
        data.points.into_iter().try_for_each(|point| {
            self.point(point_type, point)?;
            self.point_attributes(point_type, point).map(drop)
        })
    }

    fn points(
        &mut self,
        rows: &mut MetricRows,
        lazy: &mut LazyMetric<'_>,
        data: Data<'_>,
    ) -> Result<(), DecodeError> {
        let point_type = data.point_type();
        let mut last: Option<(CacheMiss, Arc<Series>)> = None;
        for reader in data.points {
            self.series_key.clear();
            self.series_key.push(&lazy.hash.to_le_bytes());
            let DecodedPoint { point, reject } = self.point(point_type, reader)?;
            let miss = match self.series.find(self.series_key.bytes()) {
                Ok(series) if reject.is_none() => {
                    self.push(rows, MetricRow { series, point })?;
                    continue;
                }
                found => found.err(),
            };
            let attributes = self.point_attributes(point_type, reader)?;
            let origin = lazy.origin;
            let (metric, ids) = self.descriptor(lazy)?;
            let Some(miss) = miss.filter(|_| reject.is_none() && !metric.name.is_empty()) else {
                self.reject(lazy, reject.unwrap_or(Reason::MetricName), 1)?;
                continue;
            };
            last.take_if(|(last, _)| !last.is_same_series(miss));
            self.ticket
                .charge(ARC_BYTES + if last.is_none() { size_of::<Series>() + ARC_BYTES } else { 0 })?;
            let (_, series) = last.get_or_insert_with(|| {
                let id = ids.id(&attributes);
                let resource = origin.resource.clone();
                let scope = origin.scope.clone();
                (miss, Arc::new(Series { id, resource, scope, metric: metric.clone(), attributes }))
            });
            self.push(rows, MetricRow { series: SeriesRef::decoded(series.clone(), miss), point })?;
        }
        Ok(())
    }
}

fn temporality(number: i32) -> Temporality {
    match number {
        1 => Temporality::Delta,
        2 => Temporality::Cumulative,
        _ => Temporality::Unspecified,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_delta_gets_the_next_free_time_of_its_series() {
        // Every sequence of five points, with two series and four times.
        for sequence in 0..1_u64 << 15 {
            let mut times = DeltaTimes::default();
            let mut taken = BTreeSet::new();
            for point in (0..5).map(|index| sequence >> (3 * index)) {
                let series = point & 1;
                let time = point >> 1 & 3;
                let expected = (time..time + 5).find(|time| taken.insert((series, *time)));
                assert_eq!(Some(times.take(series, time)), expected);
            }
        }
    }

    /// A delta that is resent across an upgrade must keep its time, or it counts twice.
    #[test]
    fn the_offsets_of_deltas_are_pinned() {
        let offset = |value| {
            let point = Point {
                time_unix_nano: NANOS_PER_SECOND,
                start_time_unix_nano: 1,
                flags: 0,
                value,
                exemplars: Vec::new(),
            };
            distinct_time(&point) - NANOS_PER_SECOND
        };
        assert_eq!([PointValue::Int(2), PointValue::Double(0.5)].map(offset), [611_565, 298_276]);
    }
}
