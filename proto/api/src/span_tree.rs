//! Prepares the spans of a trace for display as a tree.

use std::collections::BTreeMap;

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

impl Span {
    /// Describes the error by its exception, status message or status code; `None` unless the span has failed.
    pub fn error(&self) -> Option<String> {
        if self.status != "error" {
            return None;
        }
        let exception = self.events.iter().rfind(|event| event.name == "exception");
        let attribute = |key: &str| {
            let value = exception.and_then(|event| event.attributes.get(key)).or(self.attributes.get(key))?;
            Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        };
        let kind = ["exception.type", "error.type", "rpc.response.status_code", "http.response.status_code"];
        let message = attribute("exception.message")
            .or(Some(self.status_message.clone()))
            .filter(|text| !text.is_empty());
        Some(Vec::from_iter(kind.into_iter().find_map(attribute).into_iter().chain(message)).join(": "))
    }
}
