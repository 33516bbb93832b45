//! Tests that the simulation is deterministic: equal seeds give identical traces, and different seeds do not.

use std::process::Command;

fn trace_of(seed: u64) -> (String, Vec<u8>) {
    let output = Command::new(env!("CARGO_BIN_EXE_jepsen-sim"))
        .args(["--seed", &seed.to_string(), "--trace"])
        .output()
        .expect("the simulation starts");
    let summary = String::from_utf8(output.stdout).expect("a summary in UTF-8");
    assert!(output.status.success(), "{summary}");
    (summary, output.stderr)
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let (first, second) = std::thread::scope(|scope| {
        let first = scope.spawn(|| trace_of(1));
        let second = scope.spawn(|| trace_of(1));
        (first.join().expect("first run"), second.join().expect("second run"))
    });
    assert!(first.1.len() > 10_000, "a trace that is nearly empty proves nothing: {}", first.0);
    assert_eq!(first.0, second.0);
    assert!(first.1 == second.1, "two runs of a seed differ; compare `jepsen-lite replay --seed 1 --trace`");
    let other = trace_of(2);
    assert!(first.1 != other.1, "the seed does not matter");
}

/// Any other thread would see a frozen clock, and spin in its timed waits.
#[cfg(target_os = "linux")]
#[allow(clippy::disallowed_methods, reason = "lists the threads of a real process")]
#[test]
fn the_simulation_has_one_thread() {
    use std::io::Read;
    use std::process::Stdio;

    let mut simulation = Command::new(env!("CARGO_BIN_EXE_jepsen-sim"))
        .args(["--seed", "1", "--trace"])
        .stderr(Stdio::piped())
        .spawn()
        .expect("the simulation starts");
    simulation.stderr.as_mut().expect("a pipe").read_exact(&mut [0; 1000]).expect("the start of a trace");
    let threads = std::fs::read_dir(format!("/proc/{}/task", simulation.id())).map(Iterator::count);
    simulation.kill().expect("the simulation is killed");
    simulation.wait().expect("the simulation exits");
    assert_eq!(threads.expect("a list of threads"), 1);
}
