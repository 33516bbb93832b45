//! Evaluates a stream selector during a scan: on vectors of labels for batches, and once per stream for rows.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::Stream;
use oteld_columnar::scan::{ColumnBatch, Predicate, ScanBudget, ScanError, StreamList};
use oteld_query_foundation::QueryError;

use super::ast::Matcher;
use super::matcher::CompiledSelector;
use super::view::{StreamKey, StreamView, key_of};

/// The cache is cleared when it exceeds this size in bytes.
const CACHE_BYTES_MAX: usize = 32 << 20;

/// A stream selector that caches the labels of the streams whose rows are materialized.
pub(super) struct StreamSelector<'a> {
    selector: CompiledSelector,
    views: RefCell<HashMap<StreamKey, Rc<StreamView>>>,
    budget: &'a ScanBudget,
    /// The size of `views`, which is reserved from `budget`.
    bytes: Cell<usize>,
}

impl Drop for StreamSelector<'_> {
    fn drop(&mut self) {
        self.budget.release(self.bytes.get());
    }
}

impl<'a> StreamSelector<'a> {
    pub(super) fn new(matchers: &[Matcher], budget: &'a ScanBudget) -> Result<Self, QueryError> {
        let selector = CompiledSelector::new(matchers)?;
        let (views, bytes) = Default::default();
        Ok(StreamSelector { selector, views, budget, bytes })
    }

    /// Returns the labels and structured metadata of a stream, whether or not it matches.
    pub(super) fn view(&self, stream: &Arc<Stream>) -> Result<Rc<StreamView>, ScanError> {
        let mut views = self.views.borrow_mut();
        if let Some(view) = views.get(&key_of(stream)) {
            return Ok(view.clone());
        }
        if self.bytes.get() > CACHE_BYTES_MAX {
            views.clear();
            self.budget.release(self.bytes.take());
        }
        let view = Rc::new(StreamView::new(stream));
        let added = 2 * size_of::<StreamKey>() + view.bytes();
        self.bytes.set(self.bytes.get() + added);
        self.budget.reserve(added)?;
        views.insert(key_of(stream), view.clone());
        Ok(view)
    }

    pub(super) fn matches(&self, view: &StreamView) -> bool {
        self.selector.matches(view)
    }

    /// Same as [`CompiledSelector::select`].
    pub(super) fn select_among(&self, streams: StreamList<'_>, mask: Vec<bool>) -> Vec<bool> {
        self.selector.select(streams, mask)
    }

    fn select(&self, streams: StreamList<'_>) -> Vec<bool> {
        self.select_among(streams, vec![true; streams.entries.len()])
    }

    pub(super) fn predicate(&self) -> Predicate<'_> {
        Predicate::streams("selector", |streams| self.select(streams))
    }

    /// Deselects the rows of other streams.
    pub(super) fn filter(&self, batch: &mut ColumnBatch<'_>) -> Result<(), ScanError> {
        let mask = self.select(batch.stream_list()?);
        if mask.contains(&false) {
            batch.retain_streams(&mask)?;
        }
        Ok(())
    }
}
