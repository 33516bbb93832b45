//! Prometheus remote write 1.0 (<https://prometheus.io/docs/specs/prw/remote_write_spec/>).
//!
//! `job` and `instance` identify the resource, as in OpenTelemetry's "Prometheus and OpenMetrics
//! Compatibility"; other labels become point attributes. Every series becomes a gauge of type `unknown`,
//! which preserves its name. Type metadata is ignored because it arrives in separate requests, long after the
//! samples. Exemplars are ignored too. Native histograms are rejected.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use oteld_store::batch::SeriesRef;
use oteld_store::model::identity::ResourceIds;
use oteld_store::model::{
    AnyValue, Attributes, Metric, MetricKind, MetricRow, Point, PointValue, Resource, Scope, Series,
    metric::FLAG_NO_RECORDED_VALUE,
};

use super::attributes::Origin;
use super::rejects::Reason;
use super::wire::Reader;
use super::{ARC_BYTES, DecodeError, Decoder};

/// Bit pattern of the NaN that Prometheus uses as a staleness marker.
const STALE_MARKER: u64 = 0x7ff0_0000_0000_0002;
const NANOS_PER_MILLI: u64 = 1_000_000;

/// Field numbers of `prometheus.TimeSeries`.
const LABELS: u32 = 1;
const SAMPLES: u32 = 2;
const HISTOGRAMS: u32 = 4;

/// Reads a `prometheus.WriteRequest`.
pub(super) fn decode(
    decoder: &mut Decoder<'_>,
    mut reader: Reader<'_>,
) -> Result<Vec<MetricRow<SeriesRef>>, DecodeError> {
    let mut request = RemoteWrite::default();
    while let Some(key) = reader.key()? {
        match key.number {
            1 => request.time_series(decoder, reader.message(key)?)?,
            _ => reader.skip(key)?,
        }
    }
    Ok(request.rows)
}

/// The state of decoding one request.
#[derive(Default)]
struct RemoteWrite<'m> {
    rows: Vec<MetricRow<SeriesRef>>,
    /// The samples of the current series.
    points: Vec<Point>,
    /// The resources by job and instance, and the metrics by name, of the series that were not cached.
    targets: HashMap<(&'m str, &'m str), Origin>,
    metrics: HashMap<&'m str, Arc<Metric>>,
}

/// The labels of a series.
#[derive(Default)]
struct Labels<'m> {
    name: &'m str,
    job: &'m str,
    instance: &'m str,
    others: Attributes,
}

impl<'m> RemoteWrite<'m> {
    fn time_series(&mut self, decoder: &mut Decoder<'_>, message: Reader<'m>) -> Result<(), DecodeError> {
        let (mut reader, mut histograms, mut undated) = (message, 0, 0);
        let leading_labels = reader.take_repeated(LABELS);
        decoder.series_key.clear();
        while let Some(key) = reader.key()? {
            match key.number {
                LABELS => decoder.series_key.push(reader.bytes(key)?),
                SAMPLES => match sample(reader.message(key)?)? {
                    Point { time_unix_nano: 0, .. } => undated += 1,
                    point => {
                        decoder.ticket.charge(size_of::<Point>() + size_of::<MetricRow<SeriesRef>>())?;
                        self.points.push(point);
                    }
                },
                HISTOGRAMS => {
                    reader.skip(key)?;
                    histograms += 1;
                }
                _ => reader.skip(key)?,
            }
        }
        let found = decoder.series.find(decoder.series_key.with_prefix(leading_labels));
        let series = match found {
            Ok(series) if histograms + undated == 0 => series,
            found => {
                let labels = labels(decoder, message)?;
                let name = labels.name;
                let unnamed = if name.is_empty() { undated + self.points.drain(..).len() as u64 } else { 0 };
                let undated = if name.is_empty() { 0 } else { undated };
                let rejected = [
                    (Reason::NativeHistogram, histograms),
                    (Reason::MetricName, unnamed),
                    (Reason::PointTime, undated),
                ];
                for (reason, count) in rejected.into_iter().filter(|(_, count)| *count > 0) {
                    decoder.rejects.add(reason, count, name);
                }
                match found {
                    _ if self.points.is_empty() => return Ok(()),
                    Ok(series) => series,
                    Err(miss) => SeriesRef::decoded(self.series(decoder, labels)?, miss),
                }
            }
        };
        let last = self.points.pop();
        self.rows.extend(self.points.drain(..).map(|point| MetricRow { series: series.clone(), point }));
        self.rows.extend(last.map(|point| MetricRow { series, point }));
        Ok(())
    }

    fn series(&mut self, decoder: &mut Decoder<'_>, labels: Labels<'m>) -> Result<Arc<Series>, DecodeError> {
        let Labels { name, job, instance, others: attributes } = labels;
        if let Entry::Vacant(entry) = self.targets.entry((job, instance)) {
            decoder.ticket.charge(2 * size_of::<Origin>() + size_of::<Resource>() + size_of::<Scope>())?;
            entry.insert(origin(decoder, job, instance)?);
        }
        if !self.metrics.contains_key(name) {
            decoder.ticket.charge(2 * size_of::<Metric>())?;
            let metadata = Attributes(vec![(decoder.string("prometheus.type")?, decoder.text("unknown")?)]);
            let (unit, description) = (decoder.string("")?, decoder.string("")?);
            let metric =
                Metric { name: decoder.string(name)?, unit, description, kind: MetricKind::Gauge, metadata };
            self.metrics.insert(name, Arc::new(metric));
        }
        let (Origin { resource, scope, ids }, metric) =
            (&self.targets[&(job, instance)], &self.metrics[name]);
        decoder.ticket.charge(size_of::<Series>() + 2 * ARC_BYTES)?;
        let id = ids.metric(metric).id(&attributes);
        Ok(Arc::new(Series {
            id,
            resource: resource.clone(),
            scope: scope.clone(),
            metric: metric.clone(),
            attributes,
        }))
    }
}

/// Reads the labels of a `prometheus.TimeSeries`.
fn labels<'m>(decoder: &mut Decoder<'_>, mut reader: Reader<'m>) -> Result<Labels<'m>, DecodeError> {
    let mut labels = Labels { others: Attributes(Vec::with_capacity(8)), ..Labels::default() };
    while let Some(key) = reader.key()? {
        if key.number != LABELS {
            reader.skip(key)?;
            continue;
        }
        let (mut label, mut name, mut value) = (reader.message(key)?, "", "");
        while let Some(key) = label.key()? {
            match key.number {
                1 => name = label.string(key)?,
                2 => value = label.string(key)?,
                _ => label.skip(key)?,
            }
        }
        match name {
            // An empty label is equivalent to an absent one.
            _ if value.is_empty() => {}
            "__name__" => labels.name = value,
            "job" => labels.job = value,
            "instance" => labels.instance = value,
            _ => {
                let attribute = (decoder.string(name)?, decoder.text(value)?);
                decoder.push_attribute(&mut labels.others, attribute)?;
            }
        }
    }
    Ok(labels)
}

/// Reads a `prometheus.Sample`. A negative timestamp becomes 0, which counts as missing.
#[inline]
fn sample(mut reader: Reader<'_>) -> Result<Point, DecodeError> {
    let (mut millis, mut value) = (0, 0.0);
    while let Some(key) = reader.key()? {
        match key.number {
            1 => value = reader.double(key)?,
            2 => millis = reader.varint(key)? as i64,
            _ => reader.skip(key)?,
        }
    }
    let (flags, value) = match value.to_bits() {
        STALE_MARKER => (FLAG_NO_RECORDED_VALUE, PointValue::None),
        _ => (0, PointValue::Double(value)),
    };
    let time_unix_nano = u64::try_from(millis).unwrap_or(0).saturating_mul(NANOS_PER_MILLI);
    Ok(Point { time_unix_nano, start_time_unix_nano: 0, flags, value, exemplars: Vec::new() })
}

/// Returns the resource of a scrape target, with an empty scope.
fn origin(decoder: &mut Decoder<'_>, job: &str, instance: &str) -> Result<Origin, DecodeError> {
    // Do not split the job name if either side of the slash is empty.
    let parts =
        job.split_once('/').filter(|(namespace, service)| !namespace.is_empty() && !service.is_empty());
    let (namespace, service) = parts.unwrap_or(("", job));
    let (mut resource, scope) = (Resource::default(), Scope::default());
    for (name, label, text) in [
        ("service.namespace", "job", namespace),
        ("service.name", "job", service),
        ("service.instance.id", "instance", instance),
    ] {
        let mut value = decoder.text(text)?;
        // A rule may name the attribute or the label.
        if !text.is_empty() && decoder.redact_attribute(&[name, label], &mut value)? {
            let attribute = (decoder.string(name)?, value);
            decoder.push(&mut resource.attributes.0, attribute)?;
        }
    }
    let ids = ResourceIds::new(decoder.tenant, &resource).scope(&scope);
    Ok(Origin { resource: Arc::new(resource), scope: Arc::new(scope), ids })
}

impl Decoder<'_> {
    fn text(&mut self, text: &str) -> Result<AnyValue, DecodeError> {
        self.string(text).map(AnyValue::String)
    }
}
