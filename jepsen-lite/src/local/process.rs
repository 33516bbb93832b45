//! A node's child process: logging, signals, and termination when the parent exits.

#![allow(clippy::disallowed_methods, reason = "test harness code that runs outside the nodes")]

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal};

/// Name of the hidden subcommand that starts a node so that it is killed when the harness exits; see
/// [`guard`].
pub const GUARD: &str = "guard";

/// The program, arguments and log of a process.
#[derive(Clone, Debug)]
pub struct Launch {
    pub program: PathBuf,
    pub arguments: Vec<String>,
    /// File to which stdout and stderr are appended.
    pub log: PathBuf,
    /// Whether to start the program through the [`GUARD`] wrapper, which ensures that it is killed when the
    /// harness exits.
    pub guarded: bool,
}

/// A child process, killed on drop.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Byte offset in the log file at which this process's output starts.
    log_start: u64,
}

impl Process {
    /// Spawns the process.
    ///
    /// # Errors
    /// Fails if the log cannot be opened or the program cannot start.
    pub fn start(launch: &Launch) -> io::Result<Process> {
        let output = OpenOptions::new().create(true).append(true).open(&launch.log)?;
        let log_start = output.metadata()?.len();
        let mut command = if launch.guarded {
            // Refers to the running binary even if its file has been replaced.
            let mut command = Command::new("/proc/self/exe");
            command.arg(GUARD).arg(std::process::id().to_string()).arg("--").arg(&launch.program);
            command
        } else {
            Command::new(&launch.program)
        };
        command.args(&launch.arguments).stdin(Stdio::null());
        command.stdout(output.try_clone()?).stderr(output);
        // A separate process group keeps Ctrl-C from reaching the child, so that the run can shut down
        // cleanly.
        command.process_group(0);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("OTELD_"))
        {
            command.env_remove(name);
        }
        Ok(Process { child: command.spawn()?, log_start })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn log_start(&self) -> u64 {
        self.log_start
    }

    /// Sends `signal` to the process.
    ///
    /// # Errors
    /// Fails if the process no longer exists.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(rustix::process::kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// Sends SIGKILL and waits for the exit. Returns whether the process was still alive.
    pub fn kill(mut self) -> bool {
        let ran = matches!(self.ended(), Ok(None));
        drop(self);
        ran
    }

    /// Returns the process state from `/proc`, such as `R`, `S`, `D` or `T`.
    pub fn state(&self) -> Option<char> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid())).ok()?;
        stat.rsplit_once(") ")?.1.chars().next()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Fails only when it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Executes `program` with SIGKILL as its parent-death signal, so that killing the harness leaves no nodes
/// behind. The signal fires when the spawning thread exits. Returns only on failure.
pub fn guard(parent: u32, program: &Path, arguments: &[OsString]) -> io::Error {
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)) {
        return error.into();
    }
    // The parent may have exited before the signal was set.
    let now = rustix::process::getppid().map(|pid| pid.as_raw_nonzero().get());
    if now != i32::try_from(parent).ok() {
        return io::Error::other(format!("parent process {parent} has exited"));
    }
    Command::new(program).args(arguments).exec()
}

/// Returns the resident memory of a process in bytes, or 0 if it has exited.
pub fn resident_bytes(pid: u32) -> u64 {
    let statm = std::fs::read_to_string(format!("/proc/{pid}/statm")).unwrap_or_default();
    let pages: u64 = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * rustix::param::page_size() as u64
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    fn launch(dir: &Path, script: &str) -> Launch {
        let arguments = vec!["-c".to_owned(), script.to_owned()];
        Launch { program: "/bin/sh".into(), arguments, log: dir.join("log"), guarded: false }
    }

    fn until<T>(mut ask: impl FnMut() -> Option<T>) -> T {
        let started = std::time::Instant::now();
        loop {
            if let Some(answer) = ask() {
                return answer;
            }
            assert!(started.elapsed().as_secs() < 20, "timed out waiting for the condition");
            std::thread::yield_now();
        }
    }

    #[test]
    fn process_can_be_paused_resumed_and_killed() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = Process::start(&launch(dir.path(), "echo here; read line < /dev/zero")).unwrap();
        until(|| (std::fs::read_to_string(dir.path().join("log")).unwrap() == "here\n").then_some(()));
        assert!(resident_bytes(process.pid()) > 0);
        process.signal(Signal::STOP).unwrap();
        until(|| process.state().filter(|state| *state == 'T'));
        process.signal(Signal::CONT).unwrap();
        until(|| process.state().filter(|state| *state != 'T'));
        assert_eq!(process.ended().unwrap(), None);
        assert!(process.kill());
    }

    #[test]
    fn exit_reason_is_reported_and_log_is_appended() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = Process::start(&launch(dir.path(), "echo one; kill -9 $$")).unwrap();
        let status = until(|| first.ended().unwrap());
        assert_eq!(status.signal(), Some(9));
        assert!(!first.kill());
        let mut second = Process::start(&launch(dir.path(), "echo two; exit 3")).unwrap();
        assert_eq!(until(|| second.ended().unwrap()).code(), Some(3));
        assert_eq!(second.log_start(), 4);
        assert_eq!(std::fs::read_to_string(dir.path().join("log")).unwrap(), "one\ntwo\n");
    }
}
