//! The saved views and boards of the console (`docs/design/tools.md`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::rules::QueryLanguage;

pub const SAVED_PATH: &str = "/api/v1/saved";
pub const SAVED_ITEM_PATH: &str = "/api/v1/saved/{name}";

/// Maximum size of a document as JSON.
const DOCUMENT_BYTES_MAX: usize = 64 << 10;
const PANELS_MAX: usize = 50;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SavedItems {
    /// Sorted by name.
    pub items: Vec<SavedItem>,
    /// Not empty if the meta group was unavailable, so that the items may be outdated.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SavedItem {
    pub name: String,
    /// Changes with the document.
    pub version: String,
    pub document: Document,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SaveItem {
    /// The version to replace; null to create the item.
    pub version: Option<String>,
    pub document: Document,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteParameters {
    /// The version to delete.
    pub version: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Document {
    View {
        /// An address relative to the console, such as `logs?text=timeout`.
        link: String,
    },
    Board {
        /// The initial time range, as in the addresses of the console.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        range: Option<String>,
        /// The initially selected service; all services if absent.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        service: Option<String>,
        panels: Vec<Panel>,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Panel {
    pub title: String,
    pub language: QueryLanguage,
    /// It may have variables, which the console replaces.
    pub query: String,
    pub display: PanelDisplay,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// A medium width if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub width: Option<PanelWidth>,
    /// The name of a series without labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub legend: Option<String>,
    /// The colour of a series without labels, as `#rrggbb`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub color: Option<String>,
    /// The view that the panel came from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PanelDisplay {
    Lines,
    Bars,
    /// The value of each series over the whole time range.
    Number,
    /// Log lines or spans.
    List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PanelWidth {
    Narrow,
    Full,
}

/// The reason why a [`Document`] cannot be saved.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DocumentError {
    #[error("a board can have {PANELS_MAX} panels; start another one")]
    TooManyPanels,
    #[error("the link {0:?} is not a page of the console, such as logs?text=timeout")]
    ExternalLink(String),
    #[error("the document exceeds {} KiB", DOCUMENT_BYTES_MAX >> 10)]
    TooLarge,
}

impl Document {
    /// Returns the JSON that the cluster stores.
    ///
    /// # Errors
    /// If the document is too large, or has a link that could leave the console.
    pub fn encode(&self) -> Result<String, DocumentError> {
        let links = match self {
            Document::View { link } => vec![link],
            Document::Board { panels, .. } if panels.len() > PANELS_MAX => {
                return Err(DocumentError::TooManyPanels);
            }
            Document::Board { panels, .. } => panels.iter().flat_map(|panel| &panel.link).collect(),
        };
        if let Some(link) = links.into_iter().find(|link| !is_console_link(link)) {
            return Err(DocumentError::ExternalLink(link.clone()));
        }
        let json = serde_json::to_string(self).expect("a document has no maps");
        if json.len() > DOCUMENT_BYTES_MAX {
            return Err(DocumentError::TooLarge);
        }
        Ok(json)
    }
}

fn is_console_link(link: &str) -> bool {
    let path = link.split('?').next().unwrap_or_default();
    !path.starts_with('/') && path.chars().all(|c| c.is_ascii_alphanumeric() || c == '/' || c == '-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_stay_within_the_console() {
        let is_valid = |link: &str| Document::View { link: link.to_owned() }.encode().is_ok();
        assert!(["", "?range=1h", "traces/0af7", "logs?text=a:b//c"].into_iter().all(is_valid));
        assert!(
            !["https://example.org", "//example.org", "/api", "../api", "a\\b"].into_iter().any(is_valid)
        );
    }
}
