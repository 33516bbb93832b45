//! Mutants: realistic bugs planted in the code to verify that the fault tests detect them. Each is a one-line
//! deviation, enabled by name at process startup.
//!
//! Only dev builds contain them. In release builds, [`mutant`] compiles to `false`.

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Whether this build contains mutants (planted bugs). True only with debug assertions.
pub const PLANTED: bool = cfg!(debug_assertions);

/// A deliberately planted bug that the fault tests must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutant {
    pub name: &'static str,
    /// Id of the guarantee that the bug violates (P1 to P13 in `docs/fault-injection.md`). That guarantee's
    /// checker must detect the bug.
    pub guarantee: &'static str,
    /// Id of the related rule or failure case in `docs/protocol.md`. If none applies, this repeats
    /// `guarantee`.
    pub rule: &'static str,
    /// One-line description of the bug.
    pub what: &'static str,
}

const fn planted(
    name: &'static str,
    promise: &'static str,
    rule: &'static str,
    what: &'static str,
) -> Mutant {
    Mutant { name, guarantee: promise, rule, what }
}

/// All mutants (planted bugs), in the order in which data passes through the affected code.
#[rustfmt::skip]
pub const ALL: &[Mutant] = &[
    // The front's write path.
    planted("bomb-not-limited", "P8", "failure 8",
        "the request size limit is not applied to the decompressed body"),
    planted("admission-skipped", "P9", "P9",
        "in-flight requests may exceed the memory budget"),
    planted("retry-given-a-new-id", "P3", "A1",
        "the request id includes the arrival time, so a retry counts as a new request"),
    planted("equal-requests-taken-for-retries", "P3", "F4",
        "an identical request is always treated as a retry, even if a sender can repeat it"),
    planted("records-identified-by-request", "P3", "F4",
        "a log record is identified by its request, so it counts again if it is resent in another batch"),
    planted("spans-half-dropped", "P1", "F3",
        "the second half of a request's spans is silently dropped"),
    planted("ordinal-restarts-with-each-resource", "P1", "failure 8",
        "log record numbering restarts for each resource, so two records can share an identity"),
    planted("quorum-of-one", "P1", "F1",
        "a single acknowledgement counts as a write quorum"),
    planted("same-replica-counted-twice", "P1", "F1",
        "a repeated acknowledgement from one replica counts twice"),
    planted("epochs-mixed", "P1", "failure 4",
        "acknowledgements from the previous epoch count toward the new epoch's quorum"),
    planted("joint-quorum-of-the-old-set", "P1", "F1",
        "in a joint epoch a majority of the old set alone is a quorum"),
    // The replica's append.
    planted("stale-epoch-accepted", "P1", "E2",
        "an append with a stale epoch is accepted and acknowledged"),
    planted("volatile-fence", "P1", "E3",
        "a newer shard configuration is not persisted, so a restart restores the older one"),
    planted("append-not-fenced", "P1", "M2",
        "an append is not rechecked against the fence after waiting in the queue"),
    planted("conflict-acknowledged", "P8", "A2",
        "a different body with a known request id is acknowledged but not stored"),
    planted("duplicate-acknowledged-early", "P1", "A1",
        "a retry is acknowledged before the original request is durable in the WAL"),
    planted("ack-before-fsync", "P1", "A3",
        "a WAL group is published and acknowledged without an fsync"),
    planted("failed-fsync-retried", "P1", "A3",
        "a failed fsync is retried and the second result is trusted"),
    planted("no-dir-sync-of-wal", "P1", "A3",
        "the directory is not synced after creating a WAL file"),
    // Files.
    planted("no-dir-sync-after-rename", "P1", "E3",
        "the directory is not synced after replacing a manifest, vote file or saved shard map"),
    planted("no-dir-sync-of-segments", "P1", "A3",
        "the directory is not synced before the manifest references new segments"),
    planted("wal-released-before-flush", "P1", "A3",
        "a flush releases the active WAL file, so recovery skips its content"),
    planted("merge-drops-last-block", "P1", "failure 16",
        "compaction omits the last page of each group in its inputs"),
    planted("events-lost-in-merges", "P2", "P2",
        "compaction drops span events"),
    planted("deleted-rows-kept-in-merges", "P11", "D2",
        "compaction keeps deleted rows, and marks its output as purged"),
    planted("deletion-start-ignored", "P12", "P12",
        "a deletion also covers the event times before its start"),
    planted("deleted-rows-acknowledged", "P12", "D3",
        "a front acknowledges the rows that a tombstone covers"),
    planted("lift-keeps-request-ids", "P12", "D3",
        "a request that is sent again after a lift counts as a retry"),
    planted("lift-applies-to-old-backups", "P11", "D5",
        "a restore brings back the rows of a deletion that was lifted since the backup"),
    planted("size-limit-counts-others", "P12", "P12",
        "a size limit counts the whole segments that a tenant shares"),
    planted("size-limit-skips-notice", "P12", "P12",
        "a size limit deletes right after its announcement"),
    planted("unreferenced-objects-kept", "P11", "S7",
        "erasure ignores the shared objects that no replica references"),
    planted("rewrite-needs-the-reserve", "P12", "P12",
        "a rewrite that would free a full disk waits for free space"),
    planted("merge-inputs-deleted-early", "P1", "failure 9",
        "compaction deletes its inputs before the manifest references its output"),
    planted("equal-keys-by-arrival", "P4", "failure 14",
        "conflicting values for a key are resolved by arrival order instead of by greatest value"),
    planted("equal-logs-merged", "P3", "failure 8",
        "identical log records from different requests are deduplicated"),
    planted("write-not-in-change-log", "P3", "C1",
        "a store does not record its appends, so the result cache keeps outdated steps"),
    planted("frozen-memtable-not-scanned", "P4", "A4",
        "scans skip a memtable while it is being flushed"),
    planted("page-checksum-unchecked", "P2", "P2",
        "a segment section is used despite a checksum mismatch"),
    // Recovery after a restart.
    planted("torn-tail-taken-as-valid", "P1", "failure 6",
        "a WAL group with a valid header is accepted even if its payload is torn"),
    planted("ids-forgotten-at-restart", "P8", "A2",
        "request ids are not recovered from the WAL, so a different body with the same id is accepted"),
    planted("boot-not-advanced", "P1", "failure 5",
        "a restart keeps the previous boot number and reuses its WAL positions"),
    // Replication.
    planted("cursor-before-pull", "P4", "T1",
        "a replication cursor advances past parts that have not been pulled yet"),
    planted("rest-of-a-log-page-skipped", "P4", "T1",
        "a full page of WAL entries claims to cover the whole WAL file"),
    planted("snapshot-segment-skipped", "P4", "T2",
        "catch-up skips one missing segment but still advances the cursor"),
    planted("installed-rows-not-announced", "P4", "T2",
        "installed segments are not announced in the WAL, so peers never fetch their rows"),
    // The object store.
    planted("shared-rows-not-compared", "P1", "S2",
        "a replica replaces its rows of a window with a shared object without comparing them"),
    planted("segment-compared-with-itself", "P1", "S2",
        "the comparison of bytes before adopting an object reads the local segment twice"),
    // Reads.
    planted("completeness-unchecked", "P4", "R1",
        "a leaf serves a query from local data without checking a read quorum"),
    planted("pull-skipped", "P4", "R2",
        "a leaf fetches its peers' WAL positions but does not wait to catch up to them"),
    planted("hold-skipped", "P4", "failure 11",
        "a leaf returns rows that may not be on a quorum of replicas yet"),
    planted("tenant-not-in-scope", "P2", "P2",
        "a leaf returns the default tenant's rows to every tenant"),
    planted("selector-not-applied", "P3", "P3",
        "a leaf also returns the rows that the caller's selectors hide"),
    planted("failed-leaf-counted-as-empty", "P5", "R4",
        "an unreachable storage node is treated as having returned no rows"),
    planted("partial-flag-swallowed", "P5", "R4",
        "a partial query result is not marked as partial"),
    planted("partial-flag-swallowed-by-loki", "P5", "R4",
        "the Loki API does not mark a partial result as partial"),
    // Derived data.
    planted("first-rollup-block-skipped", "P3", "P3",
        "a build does not write the first rollup block of each shard"),
    planted("late-spans-not-counted", "P3", "P3",
        "the service statistics of a minute are stored only once"),
    planted("retained-trace-not-copied", "P3", "P3",
        "tail sampling omits the last retained trace of each shard"),
    planted("partial-result-recorded", "P3", "P3",
        "rules and background jobs use a partial result as if it were complete"),
    planted("failed-rule-query-counted-as-empty", "P3", "P3",
        "a rule treats a failed query as an empty result, which resolves its alerts"),
    planted("correction-without-revision", "P3", "P3",
        "the corrected sample of a rule loses against a greater one that it should replace"),
    planted("rollup-checkpoint-not-verified", "P3", "P3",
        "the checkpoint of a day's rollups is trusted even if blocks are missing"),
    planted("rule-files-not-restored", "P3", "P3",
        "a restore silently skips the rule files"),
    // Alerts.
    planted("rules-ignore-late-rows", "P13", "P13",
        "a rule does not evaluate a step again after its rows have changed"),
    planted("failing-rule-raises-nothing", "P13", "P13",
        "a rule that cannot be evaluated fires no built-in alert"),
    planted("storm-raises-nothing", "P13", "P13",
        "the alerts beyond the limit of a rule are omitted without a built-in alert"),
    planted("failing-destination-raises-nothing", "P13", "P13",
        "a destination that keeps failing fires no built-in alert"),
    planted("stored-alert-counts-as-announced", "P13", "N1",
        "an episode in the alert history counts as announced, even if all fronts died before saving it"),
    planted("rejected-message-counts-as-delivered", "P13", "N2",
        "a message is recorded as delivered even if its recipient rejects it"),
    planted("failing-address-blocks-others", "P13", "N2",
        "no other address of an email destination gets a message while one of them fails"),
    planted("ended-episode-dropped", "P13", "N2",
        "an episode that ends while its recipient is unreachable is never announced"),
    planted("silence-outlasts-its-end", "P13", "P13",
        "an alert that began during a silence is not announced when the silence ends"),
    // Moves.
    planted("moved-before-catch-up", "P1", "M3",
        "a store reports that it has caught up to the fenced positions before it has"),
    planted("leaver-deletes-early", "P1", "M5",
        "a departing store deletes the shard as soon as the move starts"),
    planted("closed-shard-takes-rows", "P3", "L3",
        "a shard accepts rows whose time belongs to a newer shard layout"),
    planted("moved-shard-takes-nothing", "P7", "M5",
        "a store rejects all appends to a shard once a move of that shard has started"),
    planted("kept-members-not-asked", "P1", "failure 1",
        "a move finishes when the added replicas have caught up, even if retained ones have not"),
    // The metadata.
    planted("fastest-clock-decides", "P1", "failure 13",
        "retention follows the fastest storage node clock"),
    planted("window-dropped-early", "P1", "failure 13",
        "retention drops the window that contains the cutoff, including unexpired rows"),
    planted("vote-not-persisted", "P6", "failure 15",
        "a meta member does not persist its Raft vote"),
    planted("raft-append-not-durable", "P6", "P6",
        "a meta member acknowledges Raft entries before they are durable"),
    planted("stale-metadata-read", "P6", "P6",
        "the meta leader serves reads without confirming its leadership"),
    planted("compare-and-set-ignores-expect", "P6", "P6",
        "compare-and-set of a setting ignores the expected value"),
    planted("map-dropped-without-a-leader", "P10", "failure 12",
        "a node discards its shard map when it cannot find a meta leader"),
];

/// Error for a mutant name that does not exist in this build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownMutant(pub String);

impl fmt::Display for UnknownMutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UnknownMutant(name) = self;
        if PLANTED {
            write!(f, "there is no planted bug `{name}`")
        } else {
            write!(f, "the planted bug `{name}` is in dev builds only, and this is a release build")
        }
    }
}

impl std::error::Error for UnknownMutant {}

/// Index of the enabled mutant in `ALL`, or `usize::MAX` if none is enabled.
static SELECTED: AtomicUsize = AtomicUsize::new(usize::MAX);

static TRIGGERED: AtomicU64 = AtomicU64::new(0);

/// Enables the mutant `name` for this process, replacing any other. Call it at startup.
///
/// # Errors
/// If this build has no mutant with that name.
pub fn select(name: &str) -> Result<(), UnknownMutant> {
    let index = ALL.iter().position(|mutant| mutant.name == name).filter(|_| PLANTED);
    let index = index.ok_or_else(|| UnknownMutant(name.to_owned()))?;
    SELECTED.store(index, Ordering::Relaxed);
    TRIGGERED.store(0, Ordering::Relaxed);
    Ok(())
}

/// Returns the mutant (planted bug) that is enabled in this process, if any.
pub fn selected() -> Option<&'static Mutant> {
    ALL.get(SELECTED.load(Ordering::Relaxed))
}

/// Returns how often the enabled mutant (planted bug) has executed. Zero means that the test never exercised
/// it.
pub fn triggered() -> u64 {
    TRIGGERED.load(Ordering::Relaxed)
}

/// Returns whether the mutant (planted bug) `name` is enabled, counting a trigger if so. Put this call last
/// in a condition, so that only actual changes in behavior are counted.
#[inline(always)]
pub fn mutant(name: &str) -> bool {
    PLANTED && triggers(name)
}

fn triggers(name: &str) -> bool {
    debug_assert!(ALL.iter().any(|mutant| mutant.name == name), "no mutant is called {name}");
    let is_selected = selected().is_some_and(|selected| selected.name == name);
    if is_selected && TRIGGERED.fetch_add(1, Ordering::Relaxed) == 0 {
        tracing::warn!(name, "a planted bug was triggered");
    }
    is_selected
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn mutant_table_rows_are_complete() {
        let names: BTreeSet<&str> = ALL.iter().map(|mutant| mutant.name).collect();
        assert_eq!(names.len(), ALL.len(), "a name stands for one mutant");
        let promises: BTreeSet<String> = (1..=13).map(|number| format!("P{number}")).collect();
        for Mutant { name, guarantee: promise, rule, what } in ALL {
            let words: Vec<&str> = name.split('-').collect();
            let is_word = |word: &&str| !word.is_empty() && word.chars().all(|c| c.is_ascii_lowercase());
            assert!(words.len() > 1 && words.iter().all(is_word), "{name} is not kebab-case");
            assert!(promises.contains(*promise), "{name} breaks {promise}");
            let is_rule = rule.strip_prefix("failure ").unwrap_or(&rule[1..]).parse::<u8>().is_ok();
            assert!(is_rule, "{name}: {rule} is neither a rule nor a failure");
            assert!(what.len() > 20 && !what.ends_with('.'), "{name} does not say what it does");
        }
    }

    #[cfg(not(debug_assertions))]
    #[test]
    fn release_build_has_no_mutants() {
        for Mutant { name, .. } in ALL {
            assert_eq!(select(name), Err(UnknownMutant((*name).to_owned())));
            assert!(!mutant(name));
        }
        assert_eq!((selected(), struck()), (None, 0));
    }

    #[cfg(debug_assertions)]
    #[test]
    fn only_the_selected_mutant_triggers() {
        assert!(!mutant(ALL[0].name));
        assert_eq!(select("no-such"), Err(UnknownMutant("no-such".to_owned())));
        assert_eq!(select(ALL[1].name), Ok(()));
        assert_eq!(selected(), Some(&ALL[1]));
        assert_eq!(ALL.iter().filter(|planted| mutant(planted.name)).count(), 1);
        assert!(mutant(ALL[1].name));
        assert_eq!(triggered(), 2);
        assert_eq!(select(ALL[0].name), Ok(()));
        assert_eq!(triggered(), 0);
    }
}
