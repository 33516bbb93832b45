//! Splits a snapshot into chunks for the network, and reassembles it on the receiving member.

use thiserror::Error;

use super::format::{LogId, Snapshot, SnapshotChunk, Vote};
use super::network::PAYLOAD_BYTES_MAX;

/// Returns the chunks in which the leader with `vote` sends `snapshot`: at least one.
pub(super) fn chunks(vote: Vote, snapshot: Snapshot) -> impl Iterator<Item = SnapshotChunk> {
    let Snapshot { meta, state } = snapshot;
    (0..state.len().max(1)).step_by(PAYLOAD_BYTES_MAX).map(move |start| {
        let end = state.len().min(start + PAYLOAD_BYTES_MAX);
        let data = state[start..end].to_vec();
        SnapshotChunk { vote, meta: meta.clone(), offset: start as u64, data, done: end == state.len() }
    })
}

/// A chunk that does not continue the transfer in progress. Its sender starts again at offset 0.
#[derive(Debug, Error)]
#[error("cannot receive a Raft snapshot: the chunks before offset {offset} are missing")]
pub(crate) struct MissingChunks {
    offset: u64,
}

/// The part of a snapshot that has arrived. A new transfer replaces an unfinished one.
#[derive(Default)]
pub(super) struct IncomingSnapshot {
    transfer: Option<TransferId>,
    state: Vec<u8>,
}

/// Two leaders may encode the same state differently, so their chunks must not be mixed.
#[derive(Clone, Copy, PartialEq)]
struct TransferId {
    vote: Vote,
    last_log_id: Option<LogId>,
}

impl IncomingSnapshot {
    /// Adds a chunk, which may repeat an earlier one, and returns the snapshot once it is complete.
    pub(super) fn receive(&mut self, chunk: SnapshotChunk) -> Result<Option<Snapshot>, MissingChunks> {
        let SnapshotChunk { vote, meta, offset, data, done } = chunk;
        let transfer = Some(TransferId { vote, last_log_id: meta.last_log_id });
        if offset > 0 && (transfer != self.transfer || offset > self.state.len() as u64) {
            return Err(MissingChunks { offset });
        }
        self.transfer = transfer;
        self.state.truncate(offset as usize);
        self.state.extend(data);
        Ok(done.then(|| Snapshot { meta, state: std::mem::take(self).state.into() }))
    }
}

#[cfg(test)]
mod tests {
    use oteld_env::Random;
    use oteld_types::MetaId;

    use super::super::format::{LeaderId, Membership, SnapshotMeta, StoredMembership};
    use super::*;

    fn vote(term: u64) -> Vote {
        Vote { leader_id: LeaderId { term, node_id: MetaId(1) }, committed: true }
    }

    fn snapshot(index: u64, state: Vec<u8>) -> Snapshot {
        let membership = Membership { configs: Vec::new(), nodes: Default::default() };
        let last = LogId { leader_id: vote(1).leader_id, index };
        let meta = SnapshotMeta::new(Some(last), StoredMembership { log_id: None, membership });
        Snapshot { meta, state: state.into() }
    }

    #[test]
    fn snapshots_of_any_size_arrive_whole() {
        let mut incoming = IncomingSnapshot::default();
        for length in [0, 1, PAYLOAD_BYTES_MAX, PAYLOAD_BYTES_MAX + 1, 2 * PAYLOAD_BYTES_MAX + 7] {
            let state: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let sent = chunks(vote(1), snapshot(9, state.clone()));
            let received: Vec<Snapshot> = sent.filter_map(|chunk| incoming.receive(chunk).unwrap()).collect();
            assert!(matches!(&received[..], [only] if only.state == state), "{length} bytes");
        }
    }

    #[test]
    fn lost_repeated_and_interleaved_chunks_never_mix_snapshots() {
        let random = Random::from_seed(1);
        let mut incoming = IncomingSnapshot::default();
        let mut completed = 0;
        for _ in 0..50_000 {
            let term = random.in_range(1..3);
            let index = random.in_range(1..3);
            let offset = random.in_range(0..3);
            let state: Vec<u8> = (0..3).map(|at| (term * 100 + index * 10 + at) as u8).collect();
            let data = vec![state[offset as usize]];
            let meta = snapshot(index, Vec::new()).meta;
            let chunk = SnapshotChunk { vote: vote(term), meta, offset, data, done: offset == 2 };
            if let Ok(Some(received)) = incoming.receive(chunk) {
                assert_eq!(received.state, state);
                completed += 1;
            }
        }
        assert!(completed > 100, "only {completed} transfers completed");
    }
}
