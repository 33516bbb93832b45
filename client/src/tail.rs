//! Loki's live tail, with the extensions of oteld: the number of skipped lines, and continuation on another connection.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use reqwest::header::{CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
use reqwest::{Method, StatusCode, Upgraded};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::{Client, ClientError, TIMED_OUT, message_of, parse_response, root_cause};

const TAIL_PATH: &str = "/loki/api/v1/tail";
/// The server sends a message every 20 s, unless its queries fail or are slow.
const SILENCE_MAX: Duration = Duration::from_secs(150);

/// What the first message of a tail has.
#[derive(Clone, Copy, Debug)]
pub enum TailStart<'a> {
    /// Up to `limit` stored lines since a time in Unix nanoseconds.
    Newest { limit: usize, start_unix_nano: u64 },
    /// The lines that have arrived since the message with this [`TailMessage::position`].
    After(&'a str),
}

/// An open live tail.
pub struct Tail {
    url: reqwest::Url,
    socket: WebSocketStream<Upgraded>,
}

#[derive(Debug, Deserialize)]
pub struct TailMessage {
    /// As in the result of a log query, with the oldest line first.
    pub streams: Vec<Value>,
    #[serde(default)]
    pub dropped_entries: Vec<Gap>,
    pub position: String,
}

#[derive(Debug, Deserialize)]
pub struct Gap {
    /// `skipped` is a number of lines, and `incomplete` says why an unknown number may be missing.
    pub labels: BTreeMap<String, String>,
}

impl Client {
    /// Follows the lines of a LogQL log query as they arrive.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the query cannot be followed, or the limit is too high.
    pub async fn tail(&self, query: &str, start: TailStart<'_>) -> Result<Tail, ClientError> {
        let url = self.url(TAIL_PATH);
        let no_response = |error: reqwest::Error| ClientError::NoResponse {
            url: url.to_string(),
            cause: root_cause(&error),
        };
        let parameters = match start {
            TailStart::Newest { limit, start_unix_nano } => {
                [("limit", limit.to_string()), ("start", start_unix_nano.to_string())]
            }
            // The default limit could exceed that of the server.
            TailStart::After(position) => [("limit", "1".to_owned()), ("position", position.to_owned())],
        };
        let request = self.request(Method::GET, TAIL_PATH).query(&[("query", query)]).query(&parameters[..]);
        let request = request
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_VERSION, "13")
            .header(SEC_WEBSOCKET_KEY, generate_key());
        let response = request.send().await.map_err(no_response)?;
        let status = response.status();
        if status != StatusCode::SWITCHING_PROTOCOLS {
            let message = message_of(&response.bytes().await.map_err(no_response)?);
            return Err(ClientError::Refused { url: url.to_string(), status: status.as_u16(), message });
        }
        let connection = response.upgrade().await.map_err(no_response)?;
        // The limits of the server bound a message, as they do the response to a query.
        let config = WebSocketConfig::default().max_frame_size(None).max_message_size(None);
        let socket = WebSocketStream::from_raw_socket(connection, Role::Client, Some(config)).await;
        Ok(Tail { url, socket })
    }
}

impl Tail {
    /// Waits for the next message.
    ///
    /// # Errors
    /// [`ClientError::NoResponse`] if the connection has ended, as it does after an hour.
    pub async fn next_message(&mut self) -> Result<TailMessage, ClientError> {
        let cause = loop {
            match timeout(SILENCE_MAX, self.socket.next()).await {
                Ok(Some(Ok(Message::Text(text)))) => return parse_response(text.as_bytes(), &self.url),
                Ok(Some(Ok(Message::Close(Some(frame))))) => break frame.reason.to_string(),
                Ok(Some(Ok(_))) => {}
                Ok(Some(Err(error))) => break error.to_string(),
                Ok(None) => break "the connection was closed".to_owned(),
                Err(_) => break TIMED_OUT.to_owned(),
            }
        };
        Err(ClientError::NoResponse { url: self.url.to_string(), cause })
    }
}
