//! The one table of the attributes and words with which senders report errors and name peers
//! (`docs/design/query-semantics.md`).
//!
//! It covers OpenTelemetry's current and former semantic conventions, OpenTracing, Datadog, ECS, Envoy and syslog. Each
//! list is in order of precedence. A unit test of the console compares its copy with this file.

use std::borrow::Cow;

/// The name of the span event that describes an exception.
pub const EXCEPTION_EVENT: &str = "exception";
/// If this attribute is `true`, a span without a status has failed.
pub const FAILURE_FLAG: &str = "error";

/// The class of an exception.
pub const EXCEPTION_TYPE: &[&str] = &["exception.type"];
/// The class of any error, which can also be a code.
pub const ERROR_TYPE: &[&str] = &["error.type", "error.kind"];
pub const ERROR_MESSAGE: &[&str] = &["exception.message", "error.message", "error.msg"];
pub const STACK_TRACE: &[&str] = &["exception.stacktrace", "error.stack", "error.stack_trace"];
/// The text of a log record that was sent as a span.
pub const SPAN_TEXT: &[&str] = &["logfire.msg"];
/// The name of an event, if the log record lacks that field.
pub const EVENT_NAME: &[&str] = &["event.name", "name"];
pub const RPC_STATUS: &[&str] = &["rpc.status_code", "rpc.response.status_code"];
/// The status of a gRPC call as a number.
pub const GRPC_STATUS: &[&str] = &["rpc.grpc.status_code", "grpc.status_code"];
pub const HTTP_STATUS: &[&str] = &["http.response.status_code", "http.status_code"];
/// The reason why a proxy has no response, such as Envoy's `UF`.
pub const PROXY_STATUS: &[&str] = &["response_flags"];

pub const PEER_NAME: &[&str] = &[
    "peer.service",
    "server.service.name",
    "service.peer.name",
    "upstream_cluster.name",
    "upstream_cluster",
    "server.address",
    "net.peer.name",
    "peer.hostname",
    "network.peer.address",
];
pub const DATABASE: &[&str] = &["db.namespace", "db.name"];
pub const DATABASE_SYSTEM: &[&str] = &["db.system.name", "db.system"];
pub const BROKER: &[&str] = &["messaging.system.name", "messaging.system"];
pub const PROVIDER: &[&str] = &["gen_ai.provider.name", "gen_ai.system"];
/// A URL or a socket address, whose host is the peer.
pub const PEER_LOCATION: &[&str] = &["upstream_address", "url.full", "http.url", "peer.address"];

/// The words for the levels of errors, in lower case. The first of each list is the standard name.
pub const ERROR_WORDS: &[&str] = &["error", "err", "eror", "severe"];
pub const CRITICAL_WORDS: &[&str] = &["critical", "crit", "alert", "dpanic"];
pub const FATAL_WORDS: &[&str] = &["fatal", "ftl", "emerg", "emergency", "panic"];
pub const ERROR_LEVELS: [&[&str]; 3] = [ERROR_WORDS, CRITICAL_WORDS, FATAL_WORDS];

/// The texts that senders write in place of an absent value.
pub const PLACEHOLDERS: &[&str] = &["", "-", "[]", "{}", "<nil>", "null", "undefined"];

/// The names of gRPC's status codes, by number.
const GRPC_CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Returns whether a body or an attribute value is one of the [`PLACEHOLDERS`].
pub fn is_blank(text: &str) -> bool {
    PLACEHOLDERS.contains(&text.trim())
}

/// Returns the attributes of which any makes a log record an *exception record*, unless its value is blank.
pub fn exception_keys() -> impl Iterator<Item = &'static str> {
    [EXCEPTION_TYPE, ERROR_MESSAGE, STACK_TRACE].into_iter().flatten().copied()
}

/// Returns the value of the first of `keys` that is not blank, or else the empty string.
pub fn first_value<'a>(keys: &[&str], attribute: impl Fn(&str) -> Option<Cow<'a, str>>) -> Cow<'a, str> {
    keys.iter().filter_map(|key| attribute(key)).find(|value| !is_blank(value)).unwrap_or_default()
}

/// The attributes of an error, independent of their convention. Absent values are empty.
#[derive(Debug)]
pub struct ErrorAttributes<'a> {
    pub error_type: Cow<'a, str>,
    pub message: Cow<'a, str>,
    pub stack_trace: Cow<'a, str>,
    /// The RPC, HTTP or proxy status, unless it means success.
    pub status_code: Cow<'a, str>,
}

impl<'a> ErrorAttributes<'a> {
    /// Returns the attributes that [`Self::read`] looks up.
    pub fn keys() -> impl Iterator<Item = &'static str> {
        let others = [ERROR_TYPE, RPC_STATUS, GRPC_STATUS, HTTP_STATUS, PROXY_STATUS];
        exception_keys().chain(others.into_iter().flatten().copied())
    }

    /// Reads the attributes. `attribute` returns the text of a key's value.
    pub fn read(attribute: impl Fn(&str) -> Option<Cow<'a, str>>) -> Self {
        let first = |keys: &[&str]| Some(first_value(keys, &attribute)).filter(|value| !value.is_empty());
        let rpc = first(RPC_STATUS).or_else(|| first(GRPC_STATUS).map(grpc_name));
        let status_code = rpc
            .filter(|code| !code.eq_ignore_ascii_case("OK"))
            .or_else(|| first(HTTP_STATUS).filter(|code| code.starts_with(['4', '5'])))
            .or_else(|| first(PROXY_STATUS));
        ErrorAttributes {
            error_type: first(EXCEPTION_TYPE).or_else(|| first(ERROR_TYPE)).unwrap_or_default(),
            message: first(ERROR_MESSAGE).unwrap_or_default(),
            stack_trace: first(STACK_TRACE).unwrap_or_default(),
            status_code: status_code.unwrap_or_default(),
        }
    }
}

fn grpc_name(code: Cow<'_, str>) -> Cow<'_, str> {
    let name = code.parse().ok().and_then(|number: usize| GRPC_CODES.get(number).copied());
    name.map_or(code, Cow::Borrowed)
}

/// Returns the text to show for a log line. If the line is blank, that is its exception or else its event name. `label`
/// returns the value of a LogQL label.
pub fn display_text<'a>(line: &'a str, label: impl Fn(&str) -> Option<&'a str>) -> Cow<'a, str> {
    if !is_blank(line) {
        return line.into();
    }
    let first = |keys: &[&str]| first_value(keys, |key| label(&key.replace('.', "_")).map(Cow::Borrowed));
    let name = first(EXCEPTION_TYPE);
    let message = first(ERROR_MESSAGE);
    if !name.is_empty() && !message.is_empty() {
        return format!("{name}: {message}").into();
    }
    let texts = [message, name, first(STACK_TRACE), first(EVENT_NAME)];
    texts.into_iter().find(|text| !text.is_empty()).unwrap_or(line.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rpc_status_is_read_under_either_name() {
        for name in ["rpc.status_code", "rpc.response.status_code"] {
            let error = ErrorAttributes::read(|key| (key == name).then_some("UNAVAILABLE".into()));
            assert_eq!(error.status_code, "UNAVAILABLE");
        }
    }

    #[test]
    fn blank_line_shows_its_exception_or_event_name() {
        let exception =
            [("exception_type", "TypeError"), ("exception_message", "no cart"), ("event_name", "e")];
        for (line, labels, expected) in [
            ("failed", &exception[..], "failed"),
            ("", &exception, "TypeError: no cart"),
            ("[]", &exception[1..], "no cart"),
            ("", &exception[2..], "e"),
            ("", &[("name", "Checkpoint")], "Checkpoint"),
            ("[]", &[], "[]"),
        ] {
            let label = |name: &str| labels.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
            assert_eq!(display_text(line, label), expected);
        }
    }
}
