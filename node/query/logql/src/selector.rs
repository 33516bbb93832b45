//! Evaluates a stream selector during a scan, once per stream.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::Stream;
use oteld_columnar::scan::{ColumnBatch, MemoryReservation, Predicate, ScanBudget, ScanError};
use oteld_query_foundation::QueryError;

use super::ast::Matcher;
use super::matcher::CompiledSelector;
use super::view::{StreamKey, StreamView, key_of};

/// The cache is cleared when it exceeds this size in bytes.
const CACHE_BYTES_MAX: usize = 32 << 20;

/// A stream selector that caches the labels of the matching streams.
pub(super) struct StreamSelector<'a> {
    selector: CompiledSelector,
    views: RefCell<HashMap<StreamKey, Option<Rc<StreamView>>>>,
    pub(super) names: StreamLabelNames,
    bytes: Cell<usize>,
    memory: RefCell<MemoryReservation<'a>>,
}

impl<'a> StreamSelector<'a> {
    pub(super) fn new(matchers: &[Matcher], budget: &'a ScanBudget) -> Result<Self, QueryError> {
        let selector = CompiledSelector::new(matchers)?;
        let (views, names, bytes) = Default::default();
        Ok(StreamSelector { selector, views, names, bytes, memory: budget.reservation().into() })
    }

    /// Returns the labels and structured metadata of a stream; `None` if it does not match.
    pub(super) fn view(&self, stream: &Arc<Stream>) -> Option<Rc<StreamView>> {
        let mut views = self.views.borrow_mut();
        if self.bytes.get() > CACHE_BYTES_MAX {
            views.clear();
            self.names.is_cleared.set(true);
            self.names.matching.take();
            self.bytes.set(0);
        }
        let view = views.entry(key_of(stream)).or_insert_with(|| {
            let view = Some(StreamView::new(stream)).filter(|view| self.selector.matches(view)).map(Rc::new);
            self.names.matching.borrow_mut().extend(view.clone());
            let added = 2 * size_of::<StreamKey>() + view.as_deref().map_or(0, StreamView::bytes);
            self.bytes.set(self.bytes.get() + added);
            view
        });
        view.clone()
    }

    pub(super) fn predicate(&self) -> Predicate<'_> {
        Predicate::stream("selector", |stream| self.view(stream).is_some())
    }

    /// Deselects the rows of other streams, and returns the view of each of [`ColumnBatch::streams`].
    pub(super) fn filter(
        &self,
        batch: &mut ColumnBatch<'_>,
    ) -> Result<Vec<Option<Rc<StreamView>>>, ScanError> {
        let column = batch.streams()?;
        let views: Vec<_> = column.streams.iter().map(|stream| self.view(stream)).collect();
        self.memory.borrow_mut().resize(self.bytes.get())?;
        if views.iter().any(Option::is_none) {
            batch.retain_streams(&views.iter().map(Option::is_some).collect::<Vec<_>>())?;
        }
        Ok(views)
    }
}

/// Tracks which label names the matching streams lack, so that a batch need not check each of its streams.
#[derive(Default)]
pub(super) struct StreamLabelNames {
    matching: RefCell<Vec<Rc<StreamView>>>,
    /// For each label name, the number of leading elements of `matching` that are known to lack it.
    lacking: RefCell<HashMap<String, usize>>,
    /// Whether `matching` is incomplete.
    is_cleared: Cell<bool>,
}

impl StreamLabelNames {
    /// Returns false if no matching stream seen so far has the label or structured metadata `name`.
    pub(super) fn may_contain(&self, name: &str) -> bool {
        if self.is_cleared.get() {
            return true;
        }
        let matching = self.matching.borrow();
        let mut lacking = self.lacking.borrow_mut();
        let known = lacking.get(name).copied().unwrap_or_default();
        let more = matching[known..]
            .iter()
            .take_while(|view| view.label(name).or_else(|| view.inherited(name)).is_none())
            .count();
        if more > 0 {
            lacking.insert(name.to_owned(), known + more);
        }
        known + more < matching.len()
    }
}
