//! Tests that reads do not wait for a slow storage node, in simulated time.

use std::process::Command;

use jepsen_lite::history::event::Event;
use jepsen_lite::history::file;

#[test]
#[ignore = "slow; .ci/slow-tests runs it"]
fn reads_do_not_wait_for_a_slow_node() {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_jepsen-sim"))
        .args(["--seed", "1", "--scenario", "one-node-is-slow", "--dir"])
        .arg(dir.path())
        .output()
        .expect("the simulation starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));

    let mut quiet_us = Vec::new();
    let mut disturbed_us = Vec::new();
    let mut is_slow = false;
    for event in file::read(dir.path()).unwrap() {
        match event.unwrap() {
            Event::FaultBegan(_) => is_slow = true,
            Event::FaultEnded(_) => break,
            Event::Read(read) => {
                assert!(!read.partial, "{read:?}");
                let latencies = if is_slow { &mut disturbed_us } else { &mut quiet_us };
                latencies.push(read.completed_us - read.invoked_us);
            }
            _ => {}
        }
    }
    let [quiet_us, disturbed_us] = [quiet_us, disturbed_us].map(|mut latencies| {
        assert!(latencies.len() > 100, "{} reads", latencies.len());
        latencies.sort_unstable();
        latencies[latencies.len() * 98 / 100]
    });
    println!("p98 rose from {quiet_us} to {disturbed_us} us");
    assert!(disturbed_us <= 3 * quiet_us);
}
