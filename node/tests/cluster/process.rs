//! Spawns and stops the processes under test and captures their output.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use tokio::time::Instant;

use crate::unexpected::Unexpected;

/// Timeout for operations that normally take a second or two, even on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Polls the closure until it returns `Ok`.
///
/// # Panics
/// After [`PATIENCE`], with a message that contains `what` and the last error.
pub(crate) async fn until<T>(what: &str, ask: impl AsyncFnMut() -> Result<T, Unexpected>) -> T {
    until_within(PATIENCE, what, ask).await
}

/// Same as [`until`], for a condition that can take up to `timeout`.
pub(crate) async fn until_within<T>(
    timeout: Duration,
    what: &str,
    mut ask: impl AsyncFnMut() -> Result<T, Unexpected>,
) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        let seen = match ask().await {
            Ok(answer) => return answer,
            Err(seen) => seen,
        };
        assert!(Instant::now() < deadline, "not within {timeout:?}: {what}; last seen: {seen}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the path of `oteld`: in `OTELD_BINARIES` if set, otherwise the binary built by Cargo.
pub(crate) fn oteld() -> PathBuf {
    let built = Path::new(env!("CARGO_BIN_EXE_oteld"));
    let directory = std::env::var_os("OTELD_BINARIES");
    directory.map_or_else(|| built.to_owned(), |directory| Path::new(&directory).join("oteld"))
}

/// Returns the path of `otelctl`.
pub(crate) fn otelctl() -> PathBuf {
    require_built(oteld().with_file_name("otelctl"))
}

/// Asserts that a program exists that Cargo does not build for the tests of this package alone.
pub(crate) fn require_built(program: PathBuf) -> PathBuf {
    assert!(program.exists(), "{} is missing; `cargo binaries` builds it", program.display());
    program
}

/// A running process; killed when it is dropped.
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
    /// Byte offset in the log file at which this process's output starts.
    log_start: u64,
}

impl Process {
    /// Runs oteld with its output appended to `log`.
    pub(crate) fn start(arguments: &[&str], log: &Path) -> Process {
        Process::start_binary(&oteld(), arguments, log)
    }

    /// Runs the given binary, such as an earlier oteld version, with its output appended to `log`.
    pub(crate) fn start_binary(binary: &Path, arguments: &[&str], log: &Path) -> Process {
        let output = OpenOptions::new().create(true).append(true).open(log).unwrap();
        let log_start = output.metadata().unwrap().len();
        let mut command = Command::new(binary);
        command.args(arguments).stdin(Stdio::null()).env_remove("RUST_LOG");
        command.stdout(output.try_clone().unwrap()).stderr(output);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("OTELD_"))
        {
            command.env_remove(name);
        }
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot start {binary:?}: {error}"));
        Process { child, log: log.to_owned(), log_start }
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGTERM without waiting for the process to exit.
    pub(crate) fn terminate(&self) {
        self.signal("TERM");
    }

    /// Sends SIGSTOP.
    pub(crate) fn freeze(&self) {
        self.signal("STOP");
    }

    /// Sends the signal with this name, without its `SIG`.
    pub(crate) fn signal(&self, name: &str) {
        let sent =
            Command::new("kill").args([format!("-{name}"), self.child.id().to_string()]).status().unwrap();
        assert!(sent.success());
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Returns the process's stdout and stderr so far.
    pub(crate) fn output(&self) -> String {
        let mut file = File::open(&self.log).unwrap();
        file.seek(SeekFrom::Start(self.log_start)).unwrap();
        let mut text = Vec::new();
        file.read_to_end(&mut text).unwrap();
        String::from_utf8_lossy(&text).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Fails only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
