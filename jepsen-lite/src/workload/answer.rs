//! Parses query responses into returned items, duplicates and unexpected entries.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use oteld_types::Window;
use prost::Message;
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::item::{Item, Line, Run, SeriesSlot, Signal, TRACE_STRIDE, hex, tenant_of};
use crate::history::event::{Read, ReadApi, Scope};

/// Maximum number of unexpected entries recorded per read.
const STRANGE_MAX: usize = 5;

/// Error for a response that does not match the API's schema.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MalformedResponse(pub String);

/// Collects the items that a response contains.
struct ItemCollector {
    run: Run,
    way: ReadApi,
    scope: Scope,
    items: BTreeMap<u32, Vec<u64>>,
    echoes: BTreeMap<u32, BTreeMap<u64, u32>>,
    strange: Vec<String>,
    strange_count: u32,
    /// Sum of the item hashes, so that response order does not matter.
    digest: u64,
}

/// Parses a search response into `read`, whose signal and scope must already be set.
///
/// # Errors
/// Fails if the response is malformed.
pub fn of_search(run: Run, body: &[u8], read: &mut Read) -> Result<(), MalformedResponse> {
    let answer: Value = serde_json::from_slice(body)
        .map_err(|error| MalformedResponse(format!("the response is not valid JSON: {error}")))?;
    read.partial = is_partial(&answer);
    let mut seen = ItemCollector::new(run, read);
    let collected = match read.signal {
        Signal::Metrics => seen.samples(&answer),
        Signal::Logs => seen.lines(&answer),
        Signal::Traces => seen.traces(&answer),
    };
    collected.ok_or_else(|| {
        MalformedResponse(format!("malformed search response: {:.300}", answer.to_string()))
    })?;
    seen.finish(read);
    Ok(())
}

/// Parses a Tempo protobuf trace into `read`.
///
/// # Errors
/// Fails if the body cannot be decoded.
pub fn of_trace(run: Run, body: &[u8], read: &mut Read) -> Result<(), MalformedResponse> {
    // The same fields as `tempopb.Trace`.
    let trace =
        ExportTraceServiceRequest::decode(body).map_err(|error| MalformedResponse(error.to_string()))?;
    let mut seen = ItemCollector::new(run, read);
    for group in &trace.resource_spans {
        let resource = group.resource.encode_to_vec_or_empty();
        for span in group.scope_spans.iter().flat_map(|scope| &scope.spans) {
            let trace_id = hex(&span.trace_id);
            let span_id = hex(&span.span_id);
            let digest = [resource.as_slice(), &span.encode_to_vec()].concat();
            let item =
                run.of_span(seen.tenant(), &trace_id, &span_id).filter(|item| is_same(run.span(*item), span));
            seen.item(item, &digest, &|| format!("{trace_id}/{span_id} {span:?}"));
        }
    }
    seen.finish(read);
    Ok(())
}

/// Whether a returned span equals the sent one. A missing status equals the default status.
fn is_same(mut sent: Span, span: &Span) -> bool {
    sent.status.get_or_insert_default();
    let mut span = span.clone();
    span.status.get_or_insert_default();
    sent == span
}

/// Parses a count response into the total of all steps (0 for an empty result) and whether it is partial.
///
/// # Errors
/// Fails if the response is malformed.
pub fn of_count(body: &[u8]) -> Result<(u64, bool), MalformedResponse> {
    let answer: Value = serde_json::from_slice(body)
        .map_err(|error| MalformedResponse(format!("the response is not valid JSON: {error}")))?;
    let total = || match answer["data"]["result"].as_array()?.as_slice() {
        [] => Some(0),
        [one] => {
            let samples = one["values"].as_array().map_or(std::slice::from_ref(&one["value"]), Vec::as_slice);
            samples.iter().map(|sample| Some(sample[1].as_str()?.parse::<f64>().ok()? as u64)).sum()
        }
        _ => None,
    };
    let total = total()
        .ok_or_else(|| MalformedResponse(format!("malformed count response: {:.300}", answer.to_string())))?;
    Ok((total, is_partial(&answer)))
}

/// Parses a LogQL response into `(Unix nanoseconds, line)` pairs and whether it is partial.
///
/// # Errors
/// Fails if the response is malformed.
pub fn of_lines(body: &[u8]) -> Result<(Vec<(u64, String)>, bool), MalformedResponse> {
    let answer: Value = serde_json::from_slice(body)
        .map_err(|error| MalformedResponse(format!("the response is not valid JSON: {error}")))?;
    let line = |entry: &Value| Some((entry[0].as_str()?.parse().ok()?, entry[1].as_str()?.to_owned()));
    let lines = || {
        let streams = answer["data"]["result"].as_array()?;
        let entries: Option<Vec<_>> = streams.iter().map(|stream| stream["values"].as_array()).collect();
        entries?.into_iter().flatten().map(line).collect::<Option<Vec<_>>>()
    };
    let lines = lines().ok_or_else(|| {
        MalformedResponse(format!("malformed log query response: {:.300}", answer.to_string()))
    })?;
    Ok((lines, is_partial(&answer)))
}

/// Whether a Prometheus, Loki or Jaeger response is marked partial.
fn is_partial(answer: &Value) -> bool {
    let has = |value: &Value| value.as_array().is_some_and(|items| !items.is_empty());
    has(&answer["warnings"]) || has(&answer["data"]["warnings"]) || has(&answer["errors"])
}

trait EncodeOption {
    fn encode_to_vec_or_empty(&self) -> Vec<u8>;
}

impl<M: Message> EncodeOption for Option<M> {
    fn encode_to_vec_or_empty(&self) -> Vec<u8> {
        self.as_ref().map(Message::encode_to_vec).unwrap_or_default()
    }
}

impl ItemCollector {
    fn new(run: Run, read: &Read) -> Self {
        ItemCollector {
            run,
            way: read.way,
            scope: read.scope.clone(),
            items: BTreeMap::new(),
            echoes: BTreeMap::new(),
            strange: Vec::new(),
            strange_count: 0,
            digest: 0,
        }
    }

    /// Returns the queried tenant. All writers of a read belong to one tenant.
    fn tenant(&self) -> u32 {
        tenant_of(self.scope.writers.start).0
    }

    fn samples(&mut self, answer: &Value) -> Option<()> {
        for series in answer["data"]["result"].as_array()? {
            let instance = series["metric"]["instance"].as_str()?;
            let labels = series["metric"].to_string();
            let mut before = 0.0;
            for sample in self.without_starts(instance, series["values"].as_array()?) {
                let value = sample[1].as_str()?.parse().ok()?;
                let item = self.item_of_sample(instance, sample[0].as_f64()?, before, value);
                before = value;
                // The smaller value was sent, so it is not a phantom. The item is reported as missing
                // instead.
                if item.is_none() && self.is_lesser(instance, sample[0].as_f64()?, value) {
                    continue;
                }
                let text = format!("{labels} {sample}");
                self.item(item, text.as_bytes(), &|| text.clone());
            }
        }
        Some(())
    }

    /// Skips the samples at which the first interval of a delta series begins, in the first shard and in that of a later layout.
    /// They add nothing to the total. They are within the range of a query only if earlier points were not stored, which the
    /// checker establishes from the items.
    fn without_starts<'s>(&self, instance: &str, samples: &'s [Value]) -> Vec<&'s Value> {
        let slot = self.run.of_instance(self.tenant(), instance).map(|(_, slot)| SeriesSlot::of(slot));
        let is_delta = slot.is_some_and(|slot| slot != SeriesSlot::Gauge);
        let window = |sample: &Value| {
            sample[0].as_f64().map(|seconds| seconds as u64 / (Window::NANOS / 1_000_000_000))
        };
        let is_start = |index: usize| match (index.checked_sub(1), samples.get(index + 1)) {
            (None, Some(_)) => samples[index][1] == "0",
            (Some(previous), Some(next)) => {
                samples[index][1] == samples[previous][1] && window(&samples[previous]) != window(next)
            }
            (_, None) => false,
        };
        (0..samples.len())
            .filter(|index| !(is_delta && is_start(*index)))
            .map(|index| &samples[index])
            .collect()
    }

    fn item_of_sample(&self, instance: &str, seconds: f64, before: f64, value: f64) -> Option<Item> {
        let item = self.item_at(instance, seconds)?;
        // Compare increments, so that one wrong value is reported only once.
        (self.run.sample(item, before) == value).then_some(item)
    }

    fn item_at(&self, instance: &str, seconds: f64) -> Option<Item> {
        let (writer, slot) = self.run.of_instance(self.tenant(), instance)?;
        let time_ms = (seconds * 1000.0).round() as u64;
        self.run.item_at(writer, slot, time_ms * 1_000_000)
    }

    /// Whether `value` is the smaller, conflicting value that the workload also sends for this gauge point.
    fn is_lesser(&self, instance: &str, seconds: f64, value: f64) -> bool {
        self.item_at(instance, seconds).is_some_and(|item| {
            SeriesSlot::of(item.slot()) == SeriesSlot::Gauge && self.run.lesser_value(item) as f64 == value
        })
    }

    fn lines(&mut self, answer: &Value) -> Option<()> {
        for stream in answer["data"]["result"].as_array()? {
            let labels = stream["stream"].to_string();
            let instance = stream["stream"]["service_instance_id"].as_str()?;
            for entry in stream["values"].as_array()? {
                let time = entry[0].as_str()?;
                let line = entry[1].as_str()?;
                let text = format!("{labels} {time} {line}");
                match self.line(instance, time.parse().ok()?, line) {
                    Some(Line::Echo { writer, echo }) => {
                        *self.echoes.entry(writer).or_default().entry(echo).or_default() += 1;
                        self.digest = self.digest.wrapping_add(xxh3_64(text.as_bytes()));
                    }
                    Some(Line::Item(item)) => {
                        let has = |(name, value): (&str, String)| stream["stream"][name] == value.as_str();
                        let is_whole = self.run.log_labels(item).into_iter().all(has);
                        self.item(is_whole.then_some(item), text.as_bytes(), &|| text.clone());
                    }
                    None => self.item(None, text.as_bytes(), &|| text.clone()),
                }
            }
        }
        Some(())
    }

    /// Parses a log line. Returns `None` unless its checksum, tenant, stream and timestamp are all correct.
    fn line(&self, instance: &str, time_unix_nano: u64, line: &str) -> Option<Line> {
        let found = self.run.of_body(line)?;
        let (writer, sequence) = match found {
            Line::Item(item) => (item.writer, item.sequence),
            Line::Echo { writer, echo } => (writer, echo),
        };
        let slot = Item { writer, sequence }.slot();
        let belongs = tenant_of(writer).0 == self.tenant()
            && self.run.instance(writer, slot) == instance
            && self.run.time_unix_nano(sequence) == time_unix_nano;
        belongs.then_some(found)
    }

    fn traces(&mut self, answer: &Value) -> Option<()> {
        for trace in answer["data"].as_array()? {
            for span in trace["spans"].as_array()? {
                let trace_id = span["traceID"].as_str()?;
                let span_id = span["spanID"].as_str()?;
                let item = self.run.of_span(self.tenant(), trace_id, span_id);
                // Jaeger process ids vary between responses, so hash the process itself.
                let process = &trace["processes"][span["processID"].as_str()?];
                let mut span_alone = span.clone();
                span_alone.as_object_mut()?.remove("processID");
                let text = format!("{process} {span_alone}");
                self.item(item, text.as_bytes(), &|| text.clone());
            }
        }
        Some(())
    }

    fn item(&mut self, item: Option<Item>, digest: &[u8], text: &dyn Fn() -> String) {
        let Some(item) = item else {
            self.strange_count += 1;
            if self.strange.len() < STRANGE_MAX {
                self.strange.push(text());
            }
            return;
        };
        // Searches return whole traces, including spans outside the requested range.
        if self.is_asked_for(item) {
            self.items.entry(item.writer).or_default().push(item.sequence);
            self.digest = self.digest.wrapping_add(xxh3_64(digest));
        }
    }

    fn is_asked_for(&self, item: Item) -> bool {
        let Scope { writers, from, to } = &self.scope;
        let inside = writers.contains(&item.writer) && (*from..*to).contains(&item.sequence);
        match self.way {
            ReadApi::Search => inside,
            ReadApi::TraceById => inside && (item.sequence - from).is_multiple_of(TRACE_STRIDE),
        }
    }

    fn finish(self, read: &mut Read) {
        for (writer, mut sequences) in self.items {
            sequences.sort_unstable();
            let mut ranges: Vec<(u64, u64)> = Vec::new();
            for same in sequences.chunk_by(|a, b| a == b) {
                let sequence = same[0];
                if same.len() > 1 {
                    read.repeated.push((writer, sequence, same.len() as u32));
                }
                match ranges.last_mut() {
                    Some(last) if last.1 == sequence => last.1 += 1,
                    _ => ranges.push((sequence, sequence + 1)),
                }
            }
            read.seen.insert(writer, ranges);
        }
        let echoes = self.echoes.into_iter();
        read.echoes = echoes.map(|(writer, echoes)| (writer, echoes.into_iter().collect())).collect();
        read.strange = self.strange;
        read.strange_count = self.strange_count;
        read.digest = self.digest;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const RUN: Run = Run { seed: 7, start_unix_nano: 1_767_225_600_000_000_000, step_ms: 1 };

    /// Parses a response in which a writer's first gauge point has `value`.
    fn shown(value: i64) -> Read {
        read_of(0, &[value])
    }

    /// Parses a response in which a series has `values`, one per step from the start of the run.
    fn read_of(slot: u64, values: &[i64]) -> Read {
        let sample =
            |(step, value): (u32, &i64)| json!([1_767_225_600.0 + f64::from(step) / 1e3, value.to_string()]);
        let series = json!({
            "metric": { "__name__": "jepsen_items", "instance": RUN.instance(3, slot) },
            "values": Vec::from_iter((0..).zip(values).map(sample)),
        });
        let answer = json!({ "data": { "result": [series] } }).to_string();
        let mut read = Read {
            signal: Signal::Metrics,
            scope: Scope { writers: 3..4, from: 0, to: 32 },
            ..Read::default()
        };
        of_search(RUN, answer.as_bytes(), &mut read).unwrap();
        read
    }

    #[test]
    fn gauge_item_requires_the_greatest_value_sent() {
        let item = Item { writer: 3, sequence: 0 };
        let own = shown(RUN.value(item));
        assert_eq!((own.seen.get(&3).cloned(), own.strange_count), (Some(vec![(0, 1)]), 0));
        assert!(RUN.lesser_value(item) < RUN.value(item));
        let lesser = shown(RUN.lesser_value(item));
        assert_eq!((lesser.seen.len(), lesser.strange_count), (0, 0));
        assert_eq!(shown(RUN.value(item) - 1).strange_count, 1);
    }

    #[test]
    fn only_a_delta_series_may_begin_with_a_zero() {
        let sums = (0..).find(|slot| SeriesSlot::of(*slot) == SeriesSlot::Sum).unwrap();
        let read = read_of(sums, &[0, 1, 2]);
        assert_eq!((read.seen[&3].len(), read.strange_count), (2, 0));
        for values in [&[0][..], &[0, 0, 1], &[1, 0], &[0, 2]] {
            assert_eq!(read_of(sums, values).strange_count, 1, "{values:?}");
        }
        assert_eq!(shown(0).strange_count, 1);
    }
}
