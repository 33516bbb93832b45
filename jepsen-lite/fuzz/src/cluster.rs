//! Decodes cluster metadata, and applies commands to it.

use oteld_cluster::command::Command;
use oteld_cluster::state::ClusterState;

/// Reads `data` as a state and as a list of commands, and checks that the resulting state round-trips.
pub fn metadata(data: &[u8]) {
    let state = match rmp_serde::from_slice::<Vec<Command>>(data) {
        Ok(commands) => {
            let mut state = ClusterState::default();
            for (command, index) in commands.into_iter().zip(1..) {
                let _ = state.apply(index, command);
            }
            state
        }
        Err(_) => ClusterState::decode(data).unwrap_or_default(),
    };
    let bytes = state.encode();
    assert!(ClusterState::decode(&bytes).expect("an encoded state decodes").encode() == bytes);
}
