//! Loki's label and series endpoints, computed from the label sets of the streams in the time range.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::Path;
use axum::response::Response;
use oteld_query::logql::{LabelListing, Labels, Matcher, StreamsRequest};
use serde::Serialize;
use serde_json::json;

use super::error::LokiError;
use super::parameters::{LABELS_SINCE_NANOS, Parameters};
use super::respond;
use crate::read::TRUNCATED;
use crate::read::execute::run;
use crate::read::leaf_client::LeafOptions;

/// Handles `labels`: returns the names of all stream labels.
pub(super) async fn names(parameters: Parameters) -> Result<Response, LokiError> {
    let selectors = parameters.selector().await?.into_iter().collect();
    let (streams, incomplete) = streams(&parameters, selectors, LabelListing::Names).await?;
    let names: BTreeSet<_> = streams.into_iter().flat_map(Labels::into_keys).collect();
    list(names, &parameters, incomplete)
}

/// Handles `label/{name}/values`: returns the values of one stream label.
pub(super) async fn values(Path(name): Path<String>, parameters: Parameters) -> Result<Response, LokiError> {
    let selectors = parameters.selector().await?.into_iter().collect();
    let (streams, incomplete) = streams(&parameters, selectors, LabelListing::Values(name.clone())).await?;
    let values: BTreeSet<_> = streams.into_iter().filter_map(|mut labels| labels.remove(&name)).collect();
    list(values, &parameters, incomplete)
}

/// Handles `series`: returns the label sets of the streams that match any `match[]` selector.
pub(super) async fn series(parameters: Parameters) -> Result<Response, LokiError> {
    let selectors = parameters.selectors().await?;
    let (streams, incomplete) = streams(&parameters, selectors, LabelListing::Sets).await?;
    list(streams, &parameters, incomplete)
}

/// Responds with the first `limit` items, and a warning if there are more.
fn list(
    items: BTreeSet<impl Serialize>,
    parameters: &Parameters,
    mut warnings: Vec<String>,
) -> Result<Response, LokiError> {
    let limit = parameters.limit_or(usize::MAX)?;
    warnings.extend((items.len() > limit).then(|| TRUNCATED.to_owned()));
    respond::data(Vec::from_iter(items.iter().take(limit)), warnings)
}

/// Handles `detected_labels`: returns each stream label with its cardinality.
pub(super) async fn detected(parameters: Parameters) -> Result<Response, LokiError> {
    let selectors = parameters.selector().await?.into_iter().collect();
    let (streams, incomplete) = streams(&parameters, selectors, LabelListing::Sets).await?;
    let mut values: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, value) in streams.into_iter().flatten() {
        values.entry(name).or_default().insert(value);
    }
    let labels = values.into_iter().map(|(name, values)| json!({"label": name, "cardinality": values.len()}));
    respond::top_level(json!({"detectedLabels": labels.collect::<Vec<_>>()}), incomplete)
}

/// Returns the distinct label sets of the matching streams, and any partial-result warnings.
async fn streams(
    parameters: &Parameters,
    selectors: Vec<Vec<Matcher>>,
    listing: LabelListing,
) -> Result<(BTreeSet<Labels>, Vec<String>), LokiError> {
    let time_unix_nano = parameters.times(LABELS_SINCE_NANOS)?;
    let request = StreamsRequest { selectors, time_unix_nano, listing };
    let found = run(&parameters.state, &parameters.tenant, request, LeafOptions::default()).await?;
    Ok((found.value.into_iter().flatten().collect(), found.incomplete))
}
