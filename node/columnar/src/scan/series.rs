//! How a query selects the series of a scan, and lists their names and values.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::model::{Metric, Resource, Scope, Series};
use crate::series::{Dictionary, LabelSource, NameWords, SeriesLabel, SeriesView};

/// Selects the series to scan. Implemented for any `FnMut(&Series) -> bool`.
pub trait SelectSeries {
    /// Returns a set that has all words in the name of any metric that can match.
    fn name_words(&self) -> NameWords {
        NameWords::ALL
    }

    /// Returns false if no series of the metric can match, which lets the scan skip all of them.
    fn matches_metric(&mut self, _: &Arc<Metric>) -> bool {
        true
    }

    /// Returns false if no series of the scope can match. [`SelectSeries::matches`] must agree.
    fn matches_scope(&mut self, _: &Scope) -> bool {
        true
    }

    /// Visits predicates that every matching series satisfies. The scan looks them up in its inverted indexes.
    fn each_predicate(&mut self, _visit: &mut dyn FnMut(SeriesPredicate<'_>)) {}

    fn matches(&mut self, series: &Series) -> bool;

    /// Announces that the next calls of [`SelectSeries::select`] have another dictionary.
    fn start_dictionary(&mut self) {}

    /// Materializes a series of a matching metric, if it matches. A selector that retains no series can instead work on the
    /// codes. Scans may call [`SelectSeries::matches`] in its place.
    fn select(&mut self, dictionary: &Dictionary, view: SeriesView<'_>) -> Option<Series> {
        Some(dictionary.series(view)).filter(|series| self.matches(series))
    }
}

/// A necessary condition on a series. A series whose label is joined from several attributes is always a candidate.
#[derive(Clone, Copy)]
pub enum SeriesPredicate<'a> {
    /// A label has this non-empty value.
    Equal(&'a dyn SeriesLabel, &'a str),
    /// A label has a non-empty value that passes a test.
    Matches(&'a dyn SeriesLabel, &'a dyn Fn(&str) -> bool),
    /// The resource passes a test.
    Resource(&'a dyn Fn(&Resource) -> bool),
}

impl<F: FnMut(&Series) -> bool> SelectSeries for F {
    fn matches(&mut self, series: &Series) -> bool {
        self(series)
    }
}

/// Builds a set of names or values from series. The `needs_*` methods return true if a series with that feature could
/// add to the set. Once they return false, they must not return true for the same argument.
pub trait SeriesListing {
    fn needs_metric(&self, _metric: &Metric) -> bool {
        false
    }

    /// Tests an attribute key with a non-empty value.
    fn needs_key(&self, _key: &str) -> bool {
        false
    }

    /// Tests all resources that have the same attribute keys as `example`, and empty values for the same keys.
    fn needs_resources_like(&self, _example: &Resource) -> bool {
        false
    }

    /// Returns the label whose values [`SeriesListing::needs_value`] tests.
    fn label(&self) -> Option<&dyn SeriesLabel> {
        None
    }

    fn needs_value(&self, _value: &str) -> bool {
        false
    }

    /// Refines the need for a shape of resources or for a value: returns false if this resource cannot satisfy it.
    fn needs_resource(&self, _resource: &Resource) -> bool {
        true
    }

    /// Receives a matching series with a point in scope, possibly more than once.
    fn add(&mut self, series: &Series) -> ControlFlow<()>;

    /// Receives a matching metric with a point in scope, which saves reading its series. Returns `None` if the selector
    /// or the result depends on more than the metric.
    fn add_metric(&mut self, _metric: &Metric) -> Option<ControlFlow<()>> {
        None
    }

    /// Returns whether all series of `metrics` match, and have the value that `source` provides if the label has no
    /// other source. The scan then passes values to [`SeriesListing::add_value`], which saves reading their series.
    fn accepts_values_of(&self, _source: LabelSource<'_>, _metrics: &[Arc<Metric>]) -> bool {
        false
    }

    /// Receives a value of a series with a point in scope.
    fn add_value(&mut self, _value: &str) -> ControlFlow<()> {
        unreachable!("a listing that accepts values must implement this")
    }
}
