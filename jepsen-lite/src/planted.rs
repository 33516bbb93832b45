//! Maps planted bugs to the scenarios that expose them.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::sim::scenario::Scenario;

/// `(planted bug, scenario)` pairs for bugs that random faults rarely expose.
const SHOWN_BY: &[(&str, &str)] = &[
    ("quorum-of-one", "the-only-holder-is-lost"),
    ("same-replica-counted-twice", "the-only-holder-is-lost"),
    ("equal-requests-taken-for-retries", "programs-say-the-same-again"),
    ("stale-epoch-accepted", "fronts-miss-the-end-of-moves"),
    ("volatile-fence", "a-store-is-fenced-while-its-disk-is-full"),
    ("epochs-mixed", "a-store-acknowledges-and-comes-back-empty"),
    ("joint-quorum-of-the-old-set", "fronts-reach-only-a-store-that-is-left"),
    ("append-not-fenced", "single-copies-move-on-slow-disks"),
    ("moved-before-catch-up", "newcomers-cannot-reach-what-they-copy"),
    ("closed-shard-takes-rows", "the-number-of-shards-changes"),
    ("moved-shard-takes-nothing", "shards-move-and-nothing-else-happens"),
    ("leaver-deletes-early", "newcomers-cannot-reach-what-they-copy"),
    ("installed-rows-not-announced", "rows-that-came-by-snapshot-go-on"),
    ("duplicate-acknowledged-early", "retries-reach-stores-that-still-write"),
    ("ack-before-fsync", "power-loss-after-acknowledgement"),
    ("wal-released-before-flush", "one-node-alone-crashes-between-flushes"),
    ("no-dir-sync-of-wal", "power-loss-after-acknowledgement"),
    ("no-dir-sync-after-rename", "power-loss-after-acknowledgement"),
    ("torn-tail-taken-as-valid", "one-node-alone-writes-and-crashes"),
    ("boot-not-advanced", "power-loss-after-acknowledgement"),
    ("failed-fsync-retried", "a-failed-fsync-is-not-done-again"),
    ("no-dir-sync-of-segments", "one-node-alone-crashes"),
    ("merge-inputs-deleted-early", "one-node-alone-merges-and-crashes"),
    ("ids-forgotten-at-restart", "one-node-alone-writes-and-crashes"),
    ("page-checksum-unchecked", "bit-flip-on-a-minority-that-later-serves"),
    ("shared-rows-not-compared", "segments-move-to-an-object-store-that-fails"),
    ("segment-compared-with-itself", "segments-move-to-an-object-store-that-fails"),
    ("hold-skipped", "seen-before-others-hold-it"),
    ("partial-flag-swallowed", "partial-answers-end-with-the-fault"),
    ("partial-flag-swallowed-by-loki", "partial-answers-end-with-the-fault"),
    ("first-rollup-block-skipped", "derived-data-while-nodes-fail"),
    ("deleted-rows-kept-in-merges", "derived-data-while-nodes-fail"),
    ("deletion-start-ignored", "policies-while-nodes-fail"),
    ("deleted-rows-acknowledged", "policies-while-nodes-fail"),
    ("lift-keeps-request-ids", "policies-while-nodes-fail"),
    ("lift-applies-to-old-backups", "policies-while-nodes-fail"),
    ("size-limit-counts-others", "policies-while-nodes-fail"),
    ("size-limit-skips-notice", "policies-while-nodes-fail"),
    ("unreferenced-objects-kept", "policies-while-uploads-fail"),
    ("rewrite-needs-the-reserve", "retention-frees-a-full-disk"),
    ("late-spans-not-counted", "derived-data-while-nodes-fail"),
    ("selector-not-applied", "derived-data-while-nodes-fail"),
    ("retained-trace-not-copied", "derived-data-while-nodes-fail"),
    ("partial-result-recorded", "derived-data-while-shards-are-down"),
    ("failed-rule-query-counted-as-empty", "derived-data-while-shards-are-down"),
    ("rollup-checkpoint-not-verified", "derived-data-through-backup-and-restore"),
    ("rule-files-not-restored", "derived-data-through-backup-and-restore"),
    ("rules-ignore-late-rows", "alerts-while-fronts-and-receivers-fail"),
    ("correction-without-revision", "alerts-while-fronts-and-receivers-fail"),
    ("failing-rule-raises-nothing", "alerts-while-fronts-and-receivers-fail"),
    ("storm-raises-nothing", "alerts-while-fronts-and-receivers-fail"),
    ("failing-destination-raises-nothing", "alerts-while-fronts-and-receivers-fail"),
    ("stored-alert-counts-as-announced", "alerts-while-fronts-and-receivers-fail"),
    ("rejected-message-counts-as-delivered", "alerts-while-fronts-and-receivers-fail"),
    ("failing-address-blocks-others", "alerts-while-fronts-and-receivers-fail"),
    ("ended-episode-dropped", "alerts-while-fronts-and-receivers-fail"),
    ("silence-outlasts-its-end", "alerts-while-fronts-and-receivers-fail"),
    ("stale-metadata-read", "a-leader-that-was-deposed-answers"),
    ("vote-not-persisted", "who-elected-a-leader-restarts-beside-the-old-one"),
    ("map-dropped-without-a-leader", "no-meta-majority"),
    ("kept-members-not-asked", "sets-shrink-to-those-that-missed-something"),
    ("fastest-clock-decides", "one-clock-runs-far-ahead"),
    ("window-dropped-early", "one-clock-runs-far-ahead"),
];

/// Returns the fault scenario for testing the planted bug `mutant` with `seed`. Odd seeds return `None`,
/// meaning random faults. Even seeds return the scenario written for the bug, if any, or else one picked by
/// hash. Hashing lets a few seeds draw from the whole scenario list.
pub fn scenario_of(mutant: &str, seed: u64) -> Option<&'static Scenario> {
    let own = SHOWN_BY.iter().find(|(name, _)| *name == mutant);
    let own =
        own.map(|(_, scenario)| Scenario::find(scenario).expect("the table lists only existing scenarios"));
    let turn = || {
        let all: Vec<&Scenario> = Scenario::all().collect();
        all[(xxh3_64_with_seed(mutant.as_bytes(), seed) % all.len() as u64) as usize]
    };
    seed.is_multiple_of(2).then(|| own.unwrap_or_else(turn))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_reference_existing_mutants_and_scenarios() {
        let is_known = |name: &str| oteld_env::mutant::ALL.iter().any(|known| known.name == name);
        for (mutant, scenario) in SHOWN_BY {
            assert!(is_known(mutant), "{mutant}");
            assert!(Scenario::find(scenario).is_some(), "{scenario}");
        }
    }

    #[test]
    fn every_other_seed_has_a_scenario() {
        assert_eq!(scenario_of("quorum-of-one", 4).unwrap().name, "the-only-holder-is-lost");
        assert!(scenario_of("quorum-of-one", 5).is_none());
        // Two seeds can draw the same scenario.
        let names = (0..40).step_by(2).map(|seed| scenario_of("equal-logs-merged", seed).unwrap().name);
        assert!(std::collections::BTreeSet::from_iter(names).len() >= 10);
    }
}
