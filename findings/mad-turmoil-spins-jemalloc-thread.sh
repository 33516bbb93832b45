#!/usr/bin/env bash
# mad-turmoil 0.2.1 with tikv-jemallocator 0.8.0 and its feature `background_threads`, on Linux. Expected: the simulated
# clocks affect the simulation only, and an idle program takes no CPU.
# Seen: once a simulation has freed memory, jemalloc's background thread takes a whole core until the program exits. The
# program below took 5.3 s of CPU, and 1.0 s with `background_thread:false`. mad-turmoil reports the time 0 to threads
# without a tokio runtime, so the deadlines of their timed waits have always passed.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
cat >>Cargo.toml <<'END'
mad-turmoil = "=0.2.1"
turmoil = "=0.7.2"
tokio = { version = "=1.55.1", features = ["time"] }
tikv-jemallocator = { version = "=0.8.0", features = ["background_threads"] }
END
cat >src/main.rs <<'END'
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() {
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    // Pages that are freed while the time advances give the background thread a deadline.
    let mut simulation = turmoil::Builder::new().build();
    simulation.client("client", async {
        for _ in 0..50 {
            drop(std::hint::black_box(vec![vec![1_u8; 100_000]; 500]));
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        Ok(())
    });
    simulation.run().unwrap();
    std::process::Command::new("sleep").arg("4").status().unwrap();
}
END
cargo build --quiet

cpu_ms() {
  local TIMEFORMAT='%U %S'
  { time _RJEM_MALLOC_CONF=background_thread:$1 target/debug/finding; } 2>&1 | awk '{ printf "%d", ($1 + $2) * 1000 }'
}
with=$(cpu_ms true)
without=$(cpu_ms false)
echo "CPU of a simulation and 4 idle seconds: $with ms with the background thread, $without ms without it"
[ $((with - without)) -ge 1000 ] || { echo "the behaviour has changed" >&2; exit 1; }
