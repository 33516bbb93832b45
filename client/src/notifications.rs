//! Requests for destinations, silences, SLOs and the history of alerts.

use oteld_api::admin::ChangeResponse;
use oteld_api::notifications::{
    ADMIN_DESTINATIONS_PREFIX, ALERT_HISTORY_PATH, AlertHistory, CreateSilence, DESTINATIONS_PATH,
    Destinations, HistoryParameters, SILENCES_PATH, SaveDestination, Silence, Silences,
};
use oteld_api::slos::{SLOS_PATH, Slos};
use reqwest::{RequestBuilder, StatusCode, Url};

use super::{Client, ClientError};

impl Client {
    /// Lists the destinations of a tenant, with their targets and errors. Needs the scope `admin`.
    pub async fn destinations(&self, tenant: &str) -> Result<Destinations, ClientError> {
        let url = self.url_below(ADMIN_DESTINATIONS_PREFIX, &[tenant]);
        self.send(self.http.get(url.clone()), &url).await
    }

    /// Returns whether the client's tenant has a destination.
    pub async fn has_destination(&self) -> Result<bool, ClientError> {
        Ok(!self.get::<Destinations>(DESTINATIONS_PATH, &[]).await?.destinations.is_empty())
    }

    pub async fn save_destination(
        &self,
        tenant: &str,
        name: &str,
        save: &SaveDestination,
    ) -> Result<(), ClientError> {
        let url = self.url_below(ADMIN_DESTINATIONS_PREFIX, &[tenant, name]);
        self.send_without_content(self.http.put(url.clone()).json(save), url).await
    }

    pub async fn delete_destination(&self, tenant: &str, name: &str) -> Result<(), ClientError> {
        let url = self.url_below(ADMIN_DESTINATIONS_PREFIX, &[tenant, name]);
        self.send_without_content(self.http.delete(url.clone()), url).await
    }

    /// Has a front send a test message. Fails if the destination does not accept it.
    pub async fn test_destination(&self, tenant: &str, name: &str) -> Result<ChangeResponse, ClientError> {
        let url = self.url_below(ADMIN_DESTINATIONS_PREFIX, &[tenant, name, "test"]);
        self.send(self.http.post(url.clone()), &url).await
    }

    pub async fn silences(&self) -> Result<Silences, ClientError> {
        self.get(SILENCES_PATH, &[]).await
    }

    pub async fn create_silence(&self, silence: &CreateSilence) -> Result<Silence, ClientError> {
        self.post(SILENCES_PATH, silence).await
    }

    pub async fn end_silence(&self, id: &str) -> Result<(), ClientError> {
        let url = self.url_below(SILENCES_PATH, &[id]);
        self.send_without_content(self.http.delete(url.clone()), url).await
    }

    pub async fn alert_history(&self, parameters: &HistoryParameters) -> Result<AlertHistory, ClientError> {
        self.get_with(ALERT_HISTORY_PATH, parameters).await
    }

    pub async fn slos(&self) -> Result<Slos, ClientError> {
        self.get(SLOS_PATH, &[]).await
    }

    /// Appends escaped segments to a path.
    fn url_below(&self, path: &str, segments: &[&str]) -> Url {
        let mut url = self.url(path);
        url.path_segments_mut().expect("the endpoint is an HTTP URL").pop_if_empty().extend(segments);
        url
    }

    async fn send_without_content(&self, request: RequestBuilder, url: Url) -> Result<(), ClientError> {
        let response = self.execute(request, url).await?;
        if response.status == StatusCode::NO_CONTENT { Ok(()) } else { response.successful().map(drop) }
    }
}
