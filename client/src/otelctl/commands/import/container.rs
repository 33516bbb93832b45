//! Unwraps the lines that container runtimes write: the CRI format of `/var/log/pods`, and Docker's `json-file`.
//!
//! Source: Kubernetes' design proposal `kubelet-cri-logging.md`, and the documentation of Docker's logging drivers.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::time::parse_moment;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    pub(super) fn name(self) -> &'static str {
        match self {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        }
    }
}

/// A line that an application wrote, or a part of a long one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Output {
    pub(super) time_unix_nano: u64,
    pub(super) stream: Stream,
    /// A part can end within a UTF-8 sequence.
    pub(super) content: Vec<u8>,
    /// Whether the next output of the stream continues the line.
    pub(super) is_partial: bool,
    /// The labels and variables that Docker was configured to add.
    pub(super) attributes: BTreeMap<String, Value>,
}

/// A line with further fields is an application's own JSON, and unwrapping it would lose them.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DockerLine<'a> {
    log: String,
    stream: Stream,
    time: &'a str,
    #[serde(default)]
    attrs: BTreeMap<String, Value>,
}

impl Output {
    /// Returns `None` if the line has neither format.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        if line.starts_with(b"{") { Output::of_docker(line) } else { Output::of_cri(line) }
    }

    fn of_docker(line: &[u8]) -> Option<Self> {
        let DockerLine { log, stream, time, attrs } = serde_json::from_slice(line).ok()?;
        let mut content = log.into_bytes();
        let is_partial = content.pop_if(|byte| *byte == b'\n').is_none();
        content.pop_if(|byte| *byte == b'\r' && !is_partial);
        Some(Output { time_unix_nano: parse_time(time)?, stream, content, is_partial, attributes: attrs })
    }

    fn of_cri(line: &[u8]) -> Option<Self> {
        let mut fields = line.splitn(4, |byte| *byte == b' ');
        let time = fields.next()?;
        let stream = match fields.next()? {
            b"stdout" => Stream::Stdout,
            b"stderr" => Stream::Stderr,
            _ => return None,
        };
        let is_partial = match fields.next()?.split(|byte| *byte == b':').next()? {
            b"P" => true,
            b"F" => false,
            _ => return None,
        };
        let time_unix_nano = parse_time(str::from_utf8(time).ok()?)?;
        let content = fields.next().unwrap_or_default().to_vec();
        Some(Output { time_unix_nano, stream, content, is_partial, attributes: BTreeMap::new() })
    }
}

fn parse_time(text: &str) -> Option<u64> {
    parse_moment(text).filter(|time| *time > 0 && text.contains('T'))
}
