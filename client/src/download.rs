//! Requests whose responses are read in pieces.

use bytes::Bytes;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};

use super::{Client, ClientError, message_of, root_cause};

/// The rest of an error response is not read.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// A successful response whose body has not been read.
#[derive(Debug)]
pub struct Download {
    /// Without the query string.
    url: String,
    response: Response,
}

impl Client {
    /// Starts a request for a path below the endpoint, with the token and the tenant. [`Download::start`] sends it.
    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.http.request(method, self.url(path));
        self.tenant.iter().fold(request, |request, tenant| request.header("X-Scope-OrgID", tenant))
    }
}

impl Download {
    /// Sends a request once.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the status is not 2xx.
    pub async fn start(request: RequestBuilder) -> Result<Self, ClientError> {
        let (http, request) = request.build_split();
        let request = request.map_err(|error| ClientError::Invalid(root_cause(&error)))?;
        let url = request.url().as_str().split('?').next().unwrap_or_default().to_owned();
        let mut download = match http.execute(request).await {
            Ok(response) => Download { url, response },
            Err(error) => return Err(ClientError::NoResponse { url, cause: root_cause(&error) }),
        };
        let status = download.response.status();
        if status.is_success() {
            return Ok(download);
        }
        let mut body = Vec::new();
        while body.len() < ERROR_BYTES_MAX
            && let Ok(Some(piece)) = download.next_piece().await
        {
            body.extend_from_slice(&piece);
        }
        Err(ClientError::Refused { url: download.url, status: status.as_u16(), message: message_of(&body) })
    }

    /// Same as [`Download::start`] for oteld's own API, in which only 200 is a success. Errors name `url`.
    pub(crate) async fn start_expecting_ok(request: RequestBuilder, url: &Url) -> Result<Self, ClientError> {
        let no_response = |error: reqwest::Error| ClientError::NoResponse {
            url: url.to_string(),
            cause: root_cause(&error),
        };
        let response = request.send().await.map_err(no_response)?;
        let status = response.status();
        if status == StatusCode::OK {
            return Ok(Download { url: url.to_string(), response });
        }
        let body = response.bytes().await.map_err(no_response)?;
        Err(ClientError::Refused {
            url: url.to_string(),
            status: status.as_u16(),
            message: message_of(&body),
        })
    }

    /// Returns the `Content-Type`; empty if there is none.
    pub fn content_type(&self) -> &str {
        self.response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Returns the next bytes of the body; `None` at its end.
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, ClientError> {
        self.response.chunk().await.map_err(|error| self.interrupted(root_cause(&error)))
    }

    /// Returns the error for an incomplete body, which another attempt may complete.
    pub fn interrupted(&self, cause: impl ToString) -> ClientError {
        ClientError::NoResponse { url: self.url.clone(), cause: cause.to_string() }
    }

    /// Returns the error for an invalid body.
    pub fn unexpected(&self, cause: impl ToString) -> ClientError {
        ClientError::Unexpected { url: self.url.clone(), cause: cause.to_string() }
    }
}
