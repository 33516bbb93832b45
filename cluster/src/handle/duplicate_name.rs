//! Rejects a node that uses the name of another running node, usually because of a copied configuration.
//! Otherwise the two would keep overwriting each other's registration.

use super::Inner;
use crate::command::{Command, Rejected};

impl Inner {
    /// Returns a rejection if `command` registers a duplicate node name. This needs network probes, so it
    /// runs before the command is proposed rather than in the state machine.
    pub(super) async fn check_registration(&self, command: &Command) -> Option<Rejected> {
        let Command::RegisterNode { name, address, .. } = command else { return None };
        let why = self.name_conflict(name, address).await?;
        Some(Rejected::Invalid(format!("the name {name}"), why))
    }

    /// Returns an error message if another node named `name` is running at a different address. An address
    /// change is not a conflict: the old address is then unreachable or reaches the same process.
    pub(super) async fn name_conflict(&self, name: &str, address: &str) -> Option<String> {
        let known = self.state.borrow().node_by_name(name).map(|(_, node)| node.address.clone());
        let known = known.filter(|known| known != address)?;
        let there = self.process_at(name, &known).await?;
        if self.process_at(name, address).await == Some(there) {
            return None;
        }
        Some(format!("another node with that name runs at {known}; set a unique `node.name`"))
    }

    /// Returns the random process id of the node at `address`, if it responds and is named `name`.
    pub(super) async fn process_at(&self, name: &str, address: &str) -> Option<u64> {
        let reply = self.probe(address).await?;
        (reply.name == name).then_some(reply.process)
    }
}
