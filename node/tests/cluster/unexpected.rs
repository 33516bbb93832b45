//! The error of a request or a condition that a test may retry.

/// An outcome that a test did not want, or not yet. Polling produces many, so it captures no backtrace.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum Unexpected {
    /// An HTTP request or a gRPC call failed. Has the message of the client, so that tests can compare results.
    #[error("{0}")]
    Request(String),
    /// Describes what the test observed instead, such as a response or the output of a process.
    #[error("{0}")]
    Observed(String),
}

impl From<String> for Unexpected {
    fn from(observation: String) -> Self {
        Unexpected::Observed(observation)
    }
}

impl From<&str> for Unexpected {
    fn from(observation: &str) -> Self {
        Unexpected::Observed(observation.to_owned())
    }
}

impl From<reqwest::Error> for Unexpected {
    fn from(error: reqwest::Error) -> Self {
        Unexpected::Request(error.to_string())
    }
}

impl From<tonic::transport::Error> for Unexpected {
    fn from(error: tonic::transport::Error) -> Self {
        Unexpected::Request(error.to_string())
    }
}

impl From<tonic::Status> for Unexpected {
    fn from(status: tonic::Status) -> Self {
        Unexpected::Request(status.to_string())
    }
}
