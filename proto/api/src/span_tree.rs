//! Prepares the spans of a trace for display as a tree.

use std::borrow::Cow;
use std::collections::BTreeMap;

use oteld_types::conventions::{EXCEPTION_EVENT, ErrorAttributes, FAILURE_FLAG};
use serde_json::Value;

use crate::data::Span;

/// Returns each span with its depth and the position of its parent in the result, in depth-first order.
pub fn depth_first(spans: &[Span]) -> Vec<(&Span, usize, Option<usize>)> {
    let by_id =
        BTreeMap::from_iter(spans.iter().enumerate().rev().map(|(index, span)| (&span.span_id, index)));
    let parent_of = |span: &Span| span.parent_span_id.as_ref().and_then(|id| by_id.get(id).copied());
    let mut children = vec![Vec::new(); spans.len()];
    for (index, span) in spans.iter().enumerate().rev() {
        parent_of(span).into_iter().for_each(|parent| children[parent].push(index));
    }
    let mut is_visited = vec![false; spans.len()];
    let mut order = Vec::new();
    // The spans of a cycle have no root.
    let roots = (0..spans.len()).filter(|index| parent_of(&spans[*index]).is_none());
    for root in roots.chain(0..spans.len()) {
        let mut pending = vec![(root, 0, None)];
        while let Some((index, depth, parent)) = pending.pop() {
            if !std::mem::replace(&mut is_visited[index], true) {
                pending.extend(children[index].iter().map(|child| (*child, depth + 1, Some(order.len()))));
                order.push((&spans[index], depth, parent));
            }
        }
    }
    order
}

fn text(value: &Value) -> Cow<'_, str> {
    value.as_str().map_or_else(|| value.to_string().into(), Cow::Borrowed)
}

impl Span {
    /// Returns whether the span has the error status, or no status and the attribute `error` set to `true`.
    pub fn has_failed(&self) -> bool {
        let is_flagged = || self.attributes.get(FAILURE_FLAG).is_some_and(|flag| text(flag) == "true");
        self.status == "error" || self.status == "unset" && is_flagged()
    }

    /// Describes the error by its exception, status message or status code; `None` unless the span has failed.
    pub fn error(&self) -> Option<String> {
        if !self.has_failed() {
            return None;
        }
        let own = |key: &str| self.attributes.get(key).map(text);
        let event = self.events.iter().rfind(|event| event.name == EXCEPTION_EVENT);
        let logged =
            self.logged_exceptions.last().filter(|_| ErrorAttributes::read(own).stack_trace.is_empty());
        let of_exception = |key: &str| event.or(logged)?.attributes.get(key).map(text);
        let error = ErrorAttributes::read(|key| of_exception(key).or_else(|| own(key)));
        let kind = if error.error_type.is_empty() { &*error.status_code } else { &*error.error_type };
        let message = if error.message.is_empty() { &*self.status_message } else { &*error.message };
        Some(Vec::from_iter([kind, message].into_iter().filter(|part| !part.is_empty())).join(": "))
    }
}
