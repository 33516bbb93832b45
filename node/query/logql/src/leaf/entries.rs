//! Runs a log query on a storage node: selects and filters entries up to the limit.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::model::{LogRow, RequestId, Signal};
use oteld_columnar::scan::{Deduplication, Order, Phase, Predicate, ScanBudget, ScanRequest, TopLogs};
use oteld_env::cancellation_point;
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::super::pipeline::{Pipeline, PipelineOutput};
use super::super::request::{Direction, EntriesRequest};
use super::super::selector::StreamSelector;
use super::super::view::Labels;
use super::lines::LineSelection;
use crate::view::log_labels_bytes;

/// Maximum bytes of lines and labels per reply. Bounded because the front node buffers all storage nodes'
/// replies at once.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A storage node's reply to a log query: the matching entries in the requested order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EntriesReply {
    /// Stream label sets, which entries reference by index.
    pub streams: Vec<Arc<Labels>>,
    pub entries: Vec<LeafEntry>,
}

impl EntriesReply {
    /// Estimates the memory size after deserialization.
    pub fn bytes(&self) -> usize {
        let entries = self.entries.iter().map(|entry| {
            let labels = log_labels_bytes(&entry.metadata) + log_labels_bytes(&entry.parsed);
            size_of_val(entry) + entry.line.len() + labels
        });
        entries.chain(self.streams.iter().map(|labels| log_labels_bytes(labels))).sum()
    }
}

/// A log entry that matches the query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeafEntry {
    /// Index of the entry's stream labels in [`EntriesReply::streams`].
    pub stream: u32,
    pub time_unix_nano: u64,
    /// Id of the write request. With `ordinal`, it identifies the row and breaks ties between equal
    /// timestamps.
    pub request: RequestId,
    pub ordinal: u32,
    pub line: String,
    /// The entry's structured metadata: Loki's per-entry labels, which do not identify the stream.
    pub metadata: Labels,
    /// Labels that the pipeline extracted.
    pub parsed: Labels,
    /// The record's observed timestamp. 0 if it is unset.
    pub observed_time_unix_nano: u64,
    /// The record's arrival time. 0 if it was not recorded.
    pub arrival_unix_nano: u64,
}

pub fn entries(context: &LeafContext<'_>, request: &EntriesRequest) -> Result<EntriesReply, QueryError> {
    let budget = context.budget;
    let filter = LineSelection::new(&request.query, budget)?;
    let order = match request.direction {
        Direction::Forward => Order::OldestFirst,
        Direction::Backward => Order::NewestFirst,
    };
    let scope = context.scope(&request.time_unix_nano);
    let limit = request.limit.min(context.limits.entries_max);
    let mut top = TopLogs::new(order, limit, budget);
    let scan = ScanRequest {
        order,
        // The heap deduplicates.
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Logs, &scope, &Predicate::True)
    };
    filter.scan(context, scan, &format!("limit {limit}"), &mut |frame| Ok(top.add(frame.batch)?))?;
    let _timer = budget.profile().time(Phase::Materialize);
    reply(top.into_rows(), &filter.selector, &filter.pipeline, budget)
}

/// Builds the lines and all labels of the selected rows.
fn reply(
    rows: Vec<LogRow>,
    selector: &StreamSelector<'_>,
    pipeline: &Pipeline,
    budget: &ScanBudget,
) -> Result<EntriesReply, QueryError> {
    let mut reply = EntriesReply::default();
    let mut streams = BTreeMap::new();
    let mut bytes = 0;
    for row in rows {
        cancellation_point();
        let output = pipeline.run(&row, &*selector.view(&row.stream)?, None);
        let Some(PipelineOutput { line, labels }) = output else { continue };
        let pairs = labels.metadata.iter().chain(&labels.parsed);
        bytes += line.len() + pairs.map(|(name, value)| name.len() + value.len()).sum::<usize>();
        if bytes > REPLY_BYTES_MAX {
            return Err(QueryError::new(
                QueryErrorKind::Limit,
                format!(
                    "the query reached its limit of {REPLY_BYTES_MAX} bytes of lines; request fewer lines"
                ),
            ));
        }
        let mut memory = size_of::<LeafEntry>() + line.len();
        let stream = *streams.entry(labels.stream).or_insert_with_key(|labels| {
            memory += log_labels_bytes(labels);
            reply.streams.push(labels.clone());
            reply.streams.len() as u32 - 1
        });
        budget.reserve(memory + log_labels_bytes(&labels.metadata) + log_labels_bytes(&labels.parsed))?;
        reply.entries.push(LeafEntry {
            stream,
            time_unix_nano: row.record.effective_time_unix_nano(),
            request: row.id(),
            ordinal: row.ordinal,
            line: line.into_owned(),
            metadata: labels.metadata,
            parsed: labels.parsed,
            observed_time_unix_nano: row.record.observed_time_unix_nano,
            arrival_unix_nano: row.record.arrival_unix_nano,
        });
    }
    Ok(reply)
}
