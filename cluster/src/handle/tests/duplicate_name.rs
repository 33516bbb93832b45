//! Tests the detection of duplicate node names.

use super::*;
use crate::handle::registration;

#[test]
fn duplicate_node_name_is_rejected_while_original_runs() {
    let places = places();
    let processes = start_all(&places);
    let options = options(&places);
    for is_member in [false, true] {
        let first = place("twin", is_member);
        let second = place("twin", is_member);
        let running = Process::start(&first, &options);
        let at = |address: String| {
            move |state: &ClusterState| {
                state.node_by_name("twin").is_some_and(|(_, node)| node.address == address)
            }
        };
        processes[0].wait(at(first.address.clone()));
        let refused = Process::start(&second, &options);
        let why = processes[0].run(async {
            let inner = &refused.handle.inner;
            inner.propose(registration::command(inner)).await.expect_err("is refused").to_string()
        });
        assert!(why.contains(&format!("runs at {}", first.address)), "{why}");
        assert!(at(first.address.clone())(&processes[0].handle.state()));
        drop(running);
        processes[0].wait(at(second.address.clone()));
    }
}
