//! The notice that precedes a deletion by a size limit, a shorter period, a new retention rule or tail sampling.

use bytesize::ByteSize;
use oteld_cluster::state::{ClusterState, Feature, Notice, NoticeCause};
use oteld_types::Signal;

use super::expiry::describe_data;
use super::time::format_time;
use super::verdict::ClusterReport;
use crate::gatherer::{AdminError, Gatherer};

impl Gatherer {
    /// Returns when a notice ends that begins now, in Unix nanoseconds.
    pub(crate) async fn due_time(&self) -> Result<u64, AdminError> {
        Ok(self.latest_now().await?.saturating_add(self.notice.as_nanos() as u64))
    }

    /// Same as [`Gatherer::due_time`], but trusts this node's clock if `report` lacks a majority of the storage nodes.
    pub(super) fn due_time_of(&self, report: &ClusterReport) -> u64 {
        self.time_of(report)
            .max(self.env.clock.now_unix_nanos())
            .saturating_add(self.notice.as_nanos() as u64)
    }
}

/// Fails if the cluster can announce only size limits.
pub(crate) fn require_notices(state: &ClusterState) -> Result<(), AdminError> {
    if state.supports(Feature::RetentionNotices) {
        return Ok(());
    }
    Err(AdminError::Conflict(
        "cannot give notice of this change while nodes run version 0.2.0; upgrade all nodes first, or pass --now \
         (`is_immediate`) to delete at once"
            .to_owned(),
    ))
}

/// Returns whether any period of `signal` is only announced.
pub(super) fn has_period(state: &ClusterState, signal: Signal) -> bool {
    state.period_notices.keys().any(|(_, announced)| *announced == signal)
}

/// Adds the notice that a change has caused, if any, to its response.
pub(super) fn append(message: &mut String, state: &ClusterState, tenant: &str, cause: NoticeCause) {
    if let Some(notice) = state.notices().find(|notice| notice.tenant == tenant && notice.cause == cause) {
        *message = format!("{message}; {}", describe(notice));
    }
}

/// Describes what is about to be deleted, and how to prevent that.
pub(crate) fn describe(Notice { tenant, cause, before_unix_nano, due_unix_nano }: Notice<'_>) -> String {
    let before = format_time(before_unix_nano);
    let warning = match cause {
        NoticeCause::SizeLimit { bytes } => format!(
            "the size limit of tenant {tenant} will delete its data before {before} (up to {}); to keep it, raise the limit \
             with `otelctl retention size`",
            ByteSize(bytes)
        ),
        NoticeCause::Period { signal } => format!(
            "a changed retention period will delete {} before {before}; to keep them, undo it with `otelctl retention set`",
            describe_data(tenant, signal)
        ),
        NoticeCause::Rule { id, signal } => format!(
            "retention rule {id} will delete the matching {} of tenant {tenant} before {before}; to keep them, run \
             `otelctl retention rule remove {id}`",
            signal.name()
        ),
        NoticeCause::TailSampling => format!(
            "tail sampling will delete the traces of tenant {tenant} before {before} that its policy does not retain; to keep \
             them, undo the change with `otelctl sampling`"
        ),
    };
    format!("at {}, {warning}", format_time(due_unix_nano))
}
