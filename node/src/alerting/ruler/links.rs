//! Links to the console, for the receivers of alerts.

use oteld_columnar::model::Tenant;
use oteld_rules::Language;
use reqwest::Url;

use super::Ruler;

/// Builds the links of one tenant. There are none if the URL of the query port is unknown.
#[derive(Default)]
pub(super) struct Links {
    base: String,
    /// Empty for the default tenant.
    tenant: String,
}

impl Ruler {
    /// `fallback_url` applies if `rules.external_url` is empty.
    pub(super) fn links(&self, tenant: &str, fallback_url: &str) -> Links {
        let base = if self.external.url.is_empty() { fallback_url } else { &self.external.url };
        Links { base: base.trim_end_matches('/').to_owned(), tenant: unless_default(tenant).to_owned() }
    }
}

/// Returns `tenant`, or an empty text for the default tenant.
pub(super) fn unless_default(tenant: &str) -> &str {
    if tenant == &*Tenant::default().0 { "" } else { tenant }
}

impl Links {
    pub(super) fn base(&self) -> &str {
        &self.base
    }

    /// Returns the URL of a page. It omits empty parameters.
    pub(super) fn page(&self, path: &str, parameters: &[(&str, &str)]) -> Option<String> {
        let mut url = Url::parse(&format!("{}/ui/{path}", self.base)).ok()?;
        for (name, value) in parameters.iter().chain(&[("tenant", self.tenant.as_str())]) {
            if !value.is_empty() {
                url.query_pairs_mut().append_pair(name, value);
            }
        }
        Some(url.into())
    }

    /// Returns the URL that runs a query.
    pub(super) fn query(
        &self,
        language: Language,
        query: &str,
        parameters: &[(&str, &str)],
    ) -> Option<String> {
        let page = match language {
            Language::PromQl => "metrics",
            Language::LogQl => "logs",
            Language::TraceQl => "traces",
        };
        self.page(page, &[&[("q", query)], parameters].concat())
    }
}
