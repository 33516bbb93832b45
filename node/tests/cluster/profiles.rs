//! Tests the CPU and heap profiles of a real process.

use std::io::Read;
use std::process::Command;

use flate2::read::GzDecoder;
use prost::Message;
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::process::{oteld, until};
use crate::send::{Front, Way, logs, now};
use crate::unexpected::Unexpected;

/// The string table of a pprof profile, which has the names of its functions.
#[derive(Message)]
struct Profile {
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
}

async fn expect_function(front: &Front, path: &str, function: &str) -> Result<(), Unexpected> {
    let response = front.http.get(format!("{}/debug/pprof/{path}", front.query)).send().await.unwrap();
    assert_eq!(response.status(), 200);
    let mut bytes = Vec::new();
    GzDecoder::new(&response.bytes().await.unwrap()[..]).read_to_end(&mut bytes).unwrap();
    let Profile { strings } = Profile::decode(&bytes[..]).unwrap();
    if path == "heap" {
        let is_allocator =
            |name: &&String| name.starts_with("_rjem_") || ["malloc", "calloc"].contains(&name.as_str());
        assert_eq!(strings.iter().find(is_allocator), None, "memory is attributed to the allocator's caller");
    }
    strings.iter().any(|name| name.starts_with(function)).then_some(()).ok_or(strings.join("\n").into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn profiles_name_the_functions_that_use_time_and_memory() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("node"), &[]).await;
    let write = async || {
        let time = now();
        let lines =
            (0..20_000).map(|number| (time + number, format!("{:100x}", (time + number).wrapping_pow(3))));
        front.store(&logs("shop", lines), Way::Grpc).await;
    };
    // A single request takes too little CPU time to be sampled reliably.
    let keep_writing = async || loop {
        write().await;
    };
    until("ingest is in a CPU profile", async || {
        tokio::select! {
            found = expect_function(&front, "profile?seconds=2", "oteld_ingest::") => found,
            never = keep_writing() => never,
        }
    })
    .await;
    until("the memtable is in a heap profile", async || {
        write().await;
        expect_function(&front, "heap", "oteld_columnar::").await
    })
    .await;
}

/// Options from the environment of the build would be missing after `cargo install --git`.
#[test]
fn allocator_takes_its_options_from_the_source() {
    let variables = ["MALLOC_CONF", "_RJEM_MALLOC_CONF"].map(|name| (name, "confirm_conf:true"));
    let output = Command::new(oteld()).arg("--version").envs(variables).output().unwrap();
    let report = String::from_utf8(output.stderr).unwrap();
    let of_symbol = report.split("malloc_conf #").find(|source| source.starts_with('2')).expect(&report);
    for option in ["prof:true", "lg_prof_sample:21", "narenas_ratio:1"] {
        assert!(of_symbol.contains(&format!("Set conf value: {option}")), "{report}");
    }
}
