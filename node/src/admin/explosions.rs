//! The notes of the cluster status on the senders whose new series or resources are rejected.

use std::collections::BTreeSet;

use super::verdict::ClusterReport;
use crate::peers::own_status::Explosion;

const NOTES_MAX: usize = 10;

/// Returns a note for each explosion, however many fronts report it. The cluster contains it, and thus stays healthy.
pub(super) fn notes(report: &ClusterReport) -> Vec<String> {
    let explosions = BTreeSet::from_iter(report.own.values().flat_map(|own| &own.explosions));
    let describe = |explosion: &&Explosion| {
        let Explosion { tenant, signal, kind, .. } = explosion;
        let cause = explosion.cause();
        format!(
            "new {kind} in the {signal} of tenant {tenant} are rejected: {cause}; see `otelctl doctor --tenant {tenant}`"
        )
    };
    let mut notes = Vec::from_iter(explosions.iter().take(NOTES_MAX).map(describe));
    if explosions.len() > NOTES_MAX {
        notes.push(format!(
            "{} more senders exceed a limit; see `otelctl tenant list`",
            explosions.len() - NOTES_MAX
        ));
    }
    notes
}
