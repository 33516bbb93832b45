//! `sort`, `sort_by_label` and their descending variants. Only instant queries keep the order.

use std::cmp::Ordering;

use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::super::ast::{Aggregation, Node};
use super::aggregate::rank;
use super::{Column, Evaluator, Position, Timeline, drop_empty, text};

pub(super) fn is_sort(function: &str) -> bool {
    matches!(function, "sort" | "sort_desc" | "sort_by_label" | "sort_by_label_desc")
}

impl Evaluator<'_> {
    pub(super) fn sort(
        &mut self,
        function: &str,
        args: &[Node],
        at: Position,
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        if when.start_ms < when.end_ms {
            let warning = "sort is ineffective for range queries since results are always ordered by labels";
            self.notes.warn(warning, at);
        }
        let mut columns = self.vector(&args[0], when)?;
        let is_descending = function.ends_with("_desc");
        if function.starts_with("sort_by_label") {
            let names = args[1..].iter().map(text).collect::<Result<Vec<_>, _>>()?;
            columns.sort_unstable_by(|Column { labels: a, .. }, Column { labels: b, .. }| {
                cancellation_point();
                let mut orders = names.iter().map(|name| natural_order(a.get(name), b.get(name)));
                let order = orders.find(|order| order.is_ne()).unwrap_or_else(|| a.cmp(b));
                if is_descending { order.reverse() } else { order }
            });
            return Ok(columns);
        }
        columns.iter_mut().for_each(|column| column.histograms = Vec::new());
        if when.steps() == 1 {
            let order = if is_descending { Aggregation::Topk } else { Aggregation::Bottomk };
            let value = |column: &Column| column.values[0].unwrap_or(f64::NAN);
            columns.sort_by(|a, b| rank(order, value(a), value(b)));
        }
        Ok(drop_empty(columns))
    }
}

/// A total order that compares runs of digits by their value, so that `pod-9` precedes `pod-10`.
fn natural_order(a: &str, b: &str) -> Ordering {
    fn keys(text: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
        text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).map(|run| {
            let digits = &run[run.iter().take_while(|digit| **digit == b'0').count()..];
            if run[0].is_ascii_digit() { (b'0', digits.len(), digits) } else { (run[0], 0, run) }
        })
    }
    keys(a).cmp(keys(b)).then_with(|| a.cmp(b))
}
