//! The template function `now`. The front replaces it with a constant, so that all lines and storage nodes see one time.

use oteld_query_foundation::template;

use super::ast::{LabelSource, LogQuery, Stage};
use super::plan::Plan;

impl Plan {
    /// Makes `now` return `unix_nano` in all templates, and returns whether any template uses it. Without this call, such
    /// a template fails for every line.
    pub fn bind_now(&mut self, unix_nano: u64) -> bool {
        let queries: Vec<&mut LogQuery> = match self {
            Plan::Entries(request) => vec![&mut request.query],
            Plan::Metric(plan) => plan.request.ranges.iter_mut().map(|range| &mut range.query).collect(),
        };
        let mut is_used = false;
        for text in queries.into_iter().flat_map(|query| &mut query.stages).flat_map(templates) {
            let bound = template::replace_word(text, "now", &format!("(unixToTime `{unix_nano:019}`)"));
            is_used |= bound != *text;
            *text = bound;
        }
        is_used
    }
}

fn templates(stage: &mut Stage) -> Vec<&mut String> {
    match stage {
        Stage::LineFormat(text) => vec![text],
        Stage::LabelFormat(assignments) => (assignments.iter_mut())
            .filter_map(
                |(_, source)| if let LabelSource::Template(text) = source { Some(text) } else { None },
            )
            .collect(),
        _ => Vec::new(),
    }
}
