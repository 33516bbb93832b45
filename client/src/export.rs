//! Reads the pages of an export.

use bytes::Bytes;
use oteld_api::export::{
    CURSOR_HEADER, EXPORT_PATH, ExportParameters, OMITTED_HEADER, PROGRESS_HEADER, ROWS_HEADER,
};
use oteld_types::Signal;

use super::{Client, ClientError};

/// One page of an export. It can be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportPage {
    /// OTLP, in the requested encoding.
    pub body: Bytes,
    /// The number of points, log records or spans.
    pub rows: u64,
    /// The number of native histogram samples that OTLP cannot represent.
    pub omitted_rows: u64,
    pub finished_shards: u64,
    pub shards: u64,
    /// `None` in the last page.
    pub next_cursor: Option<String>,
}

impl Client {
    /// Requests a page once.
    pub async fn export(
        &self,
        signal: Signal,
        parameters: &ExportParameters,
    ) -> Result<ExportPage, ClientError> {
        let url = self.url(&EXPORT_PATH.replace("{signal}", signal.name()));
        let response =
            self.execute(self.http.get(url.clone()).query(parameters), url.clone()).await?.successful()?;
        let header = |name| response.headers.get(name)?.to_str().ok();
        let page = || {
            let (finished_shards, shards) = header(PROGRESS_HEADER)?.split_once('/')?;
            Some(ExportPage {
                body: response.body.clone(),
                rows: header(ROWS_HEADER)?.parse().ok()?,
                omitted_rows: header(OMITTED_HEADER)?.parse().ok()?,
                finished_shards: finished_shards.parse().ok()?,
                shards: shards.parse().ok()?,
                next_cursor: header(CURSOR_HEADER).map(str::to_owned),
            })
        };
        let cause = "the response lacks the headers of an export".to_owned();
        page().ok_or_else(|| ClientError::Unexpected { url: url.to_string(), cause })
    }
}
