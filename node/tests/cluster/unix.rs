//! Tests the conventions of Unix programs: SIGHUP and closed pipes.

use std::process::Command;

use tempfile::TempDir;

use crate::ctl::{single_node, until_ready};
use crate::process::{oteld, until};

#[tokio::test]
async fn sighup_reloads_files_and_keeps_the_node_running() {
    let dir = TempDir::new().unwrap();
    let tokens = dir.path().join("tokens");
    std::fs::write(&tokens, "a".repeat(32)).unwrap();
    let setting = format!("auth.admin_token_file={}", tokens.display());
    let (process, front) = single_node(&dir.path().join("node"), &[&setting]).await;

    for (token, expected) in [
        ("b".repeat(32), "SIGHUP: read the certificates and secrets again"),
        ("short".to_owned(), "need a restart; cannot reload"),
    ] {
        std::fs::write(&tokens, token).unwrap();
        process.signal("HUP");
        until(expected, async || {
            let output = process.output();
            if output.contains(expected) { Ok(()) } else { Err(output.into()) }
        })
        .await;
    }
    until_ready(&process, &front).await;
}

#[test]
fn a_closed_pipe_does_not_change_the_exit_status() {
    let dir = TempDir::new().unwrap();
    for (line, status) in [("--help", 0), ("run --check --set=node.name=a", 0), ("segment missing.seg", 1)] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(oteld());
        command.args(line.split(' ')).env_clear().current_dir(&dir);
        let ended = command.stdout(writer.try_clone().unwrap()).stderr(writer).status().unwrap();
        assert_eq!(ended.code(), Some(status), "{line}");
    }
}
