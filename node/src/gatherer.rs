//! The state and the error that the handlers of admin and edit requests share.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use oteld_api::admin::ErrorBody;
use oteld_cluster::command::{Command, Rejected};
use oteld_cluster::handle::{MetaHandle, ProposeError};
use oteld_cluster::state::ClusterState;
use oteld_env::Env;
use thiserror::Error;
use tokio::sync::watch;

use crate::metadata_sync::{MetadataSync, NotSpread};
use crate::peers::connections::Peers;
use crate::peers::failure_detector::Unreachable;
use crate::peers::own_status::OwnStatusSource;

/// Maximum compressed size of one change. A Raft log entry must replicate within a heartbeat interval.
pub(crate) const CHANGE_BYTES_MAX: usize = 256 << 10;

/// Gives the handlers of requests the metadata and the other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Gatherer {
    pub(crate) env: Env,
    pub(crate) own_name: Arc<str>,
    pub(crate) meta: MetaHandle,
    pub(crate) sync: MetadataSync,
    pub(crate) peers: Peers,
    /// The time from the announcement that a change will delete data to that deletion.
    pub(crate) notice: Duration,
    pub(crate) own: OwnStatusSource,
    pub(crate) unreachable: watch::Receiver<Unreachable>,
}

impl Gatherer {
    /// `unreachable` comes from the failure detector, and identifies missing nodes even before the cluster has formed.
    pub fn new(
        env: &Env,
        meta: MetaHandle,
        sync: MetadataSync,
        peers: Peers,
        own: OwnStatusSource,
        unreachable: watch::Receiver<Unreachable>,
        notice: Duration,
    ) -> Self {
        let own_name = own.name.as_str().into();
        Gatherer { env: env.clone(), own_name, meta, sync, peers, notice, own, unreachable }
    }

    /// Reads the metadata through the leader.
    pub(crate) async fn latest_state(&self) -> Result<Arc<ClusterState>, AdminError> {
        self.meta.read().await.map_err(|error| AdminError::Unavailable(error.to_string()))
    }

    /// Commits a metadata command and waits until this node's copy of the metadata reflects it. The client's
    /// next status request to this node then sees the change.
    pub(crate) async fn commit(&self, command: Command) -> Result<(), AdminError> {
        self.meta.propose(command).await?;
        self.latest_state().await.map(drop)
    }

    /// Commits a command whose content a user wrote. If the metadata finds it invalid, so is the request.
    pub(crate) async fn commit_input(&self, command: Command) -> Result<(), AdminError> {
        match self.meta.propose(command).await {
            Err(ProposeError::Rejected(invalid @ Rejected::Invalid(..))) => {
                return Err(AdminError::Invalid(invalid.to_string()));
            }
            outcome => outcome?,
        };
        // The change is committed. Reading only updates this node's copy sooner.
        _ = self.latest_state().await;
        Ok(())
    }

    /// Commits the compare-and-set command that `build` derives from the latest metadata, and returns the value that
    /// `build` returned with it. Builds the command again if a concurrent change made its comparison fail.
    pub(crate) async fn update<T>(
        &self,
        build: impl Fn(&ClusterState) -> Result<(Command, T), AdminError>,
    ) -> Result<T, AdminError> {
        loop {
            let (command, value) = build(&*self.latest_state().await?)?;
            match self.meta.propose(command).await {
                Ok(_) => {
                    // The change is committed, so a failure to refresh this node's copy must not withhold `value`.
                    _ = self.latest_state().await;
                    return Ok(value);
                }
                Err(ProposeError::Rejected(Rejected::Differs { .. })) => {}
                Err(ProposeError::Rejected(Rejected::Invalid(_, reason))) => {
                    return Err(AdminError::Conflict(reason));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Error of an admin request; the variant determines the HTTP status.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum AdminError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Conflict(String),
    #[error("the meta group is unavailable: {0}")]
    Unavailable(String),
    #[error("{0}")]
    NoResponse(String),
}

impl From<NotSpread> for AdminError {
    fn from(error: NotSpread) -> Self {
        AdminError::NoResponse(error.to_string())
    }
}

impl From<ProposeError> for AdminError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Rejected(rejected @ (Rejected::NoSuchNode(_) | Rejected::NoSuchShard(_))) => {
                AdminError::NotFound(rejected.to_string())
            }
            ProposeError::Rejected(rejected @ Rejected::FeatureDisabled { .. }) => {
                AdminError::Conflict(rejected.to_string())
            }
            ProposeError::Rejected(rejected) => AdminError::Conflict(format!(
                "{rejected}; the metadata changed concurrently, retry the request"
            )),
            error => AdminError::Unavailable(error.to_string()),
        }
    }
}

impl From<JsonRejection> for AdminError {
    fn from(error: JsonRejection) -> Self {
        AdminError::Invalid(error.body_text())
    }
}

impl IntoResponse for AdminError {
    fn into_response(self) -> Response {
        let status = match self {
            AdminError::Invalid(_) => StatusCode::BAD_REQUEST,
            AdminError::NotFound(_) => StatusCode::NOT_FOUND,
            AdminError::Conflict(_) => StatusCode::CONFLICT,
            AdminError::Unavailable(_) | AdminError::NoResponse(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, Json(ErrorBody { error: self.to_string() })).into_response()
    }
}
