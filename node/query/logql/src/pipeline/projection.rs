//! Projection pushdown: finds the labels that a pipeline reads, so a storage node builds only those labels.

use std::collections::BTreeSet;

use oteld_query_foundation::template;

use super::super::ast::{LabelFilter, LabelSource, Stage, Unwrap};
use super::super::view::EXTRACTED;

/// Returns the names of the labels that the stages and `unwrap` read, or `None` if a template may read any
/// label. Parser, `drop` and `keep` stages contribute no names. See also [`add_originals`].
pub(in super::super) fn referenced_labels(
    stages: &[Stage],
    unwrap: Option<&Unwrap>,
) -> Option<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    let mut reads_some = true;
    for stage in stages {
        match stage {
            Stage::Filter(filter) => filter_reads(filter, &mut names),
            Stage::LineFormat(text) => reads_some &= template::reads(text, &mut names),
            Stage::LabelFormat(assignments) => {
                for (_, source) in assignments {
                    match source {
                        LabelSource::Rename(from) => names.extend([from.clone()]),
                        LabelSource::Template(text) => reads_some &= template::reads(text, &mut names),
                    }
                }
            }
            Stage::Line(_)
            | Stage::Contains { .. }
            | Stage::Json { .. }
            | Stage::Logfmt { .. }
            | Stage::Unpack
            | Stage::Decolorize
            | Stage::Pattern(_)
            | Stage::Regexp(_)
            | Stage::Drop(_)
            | Stage::Keep(_) => {}
        }
    }
    if let Some(unwrap) = unwrap {
        names.insert(unwrap.label.clone());
        unwrap.filters.iter().for_each(|filter| filter_reads(filter, &mut names));
    }
    reads_some.then_some(names)
}

/// Adds `x` to `names` for each `x_extracted` in it. A label is renamed to `x_extracted` only if a label `x`
/// already exists, so `x` must be loaded to detect the collision.
pub(in super::super) fn add_originals(names: &mut BTreeSet<String>) {
    let mut originals = Vec::new();
    for name in names.iter() {
        let mut name = name.as_str();
        while let Some(original) = name.strip_suffix(EXTRACTED) {
            originals.push(original.to_owned());
            name = original;
        }
    }
    names.extend(originals);
}

fn filter_reads(filter: &LabelFilter, names: &mut BTreeSet<String>) {
    match filter {
        LabelFilter::Matches(matcher) => names.extend([matcher.name.clone()]),
        LabelFilter::Compare { name, .. }
        | LabelFilter::Ip { name, .. }
        | LabelFilter::InTraces { name, .. } => names.extend([name.clone()]),
        LabelFilter::AnyElement { test, .. } => filter_reads(test, names),
        LabelFilter::And(filters) | LabelFilter::Or(filters) => {
            filters.iter().for_each(|filter| filter_reads(filter, names));
        }
    }
}
