//! A node of a local cluster: its launch settings and its current process, if any.

#![allow(clippy::disallowed_methods, reason = "test harness code that runs outside the nodes")]

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use super::process::{Launch, Process, resident_bytes};
use crate::driver::Addresses;
use crate::history::event::Usage;

/// Number of log lines included in a startup error.
const TAIL_LINES: usize = 20;

#[derive(Debug)]
pub struct Node {
    pub name: String,
    pub addresses: Addresses,
    /// Path of the Unix socket for fault commands.
    pub control: PathBuf,
    pub data: PathBuf,
    /// Whether the node has the storage role.
    pub is_storage: bool,
    pub(super) launch: Launch,
    /// Replaces the program of `launch` for the first start.
    pub(super) first_program: Option<PathBuf>,
    process: Option<Process>,
    /// Number of times the node has been started.
    pub boot: u32,
    paused: bool,
}

impl Node {
    pub(super) fn new(
        name: &str,
        addresses: Addresses,
        control: PathBuf,
        data: PathBuf,
        is_storage: bool,
        launch: Launch,
    ) -> Self {
        let name = name.to_owned();
        Node {
            name,
            addresses,
            control,
            data,
            is_storage,
            launch,
            first_program: None,
            process: None,
            boot: 0,
            paused: false,
        }
    }

    /// Starts the node's process unless it already has one.
    ///
    /// # Errors
    /// Fails if the process cannot be spawned.
    pub fn start(&mut self) -> Result<()> {
        if self.process.is_some() {
            return Ok(());
        }
        let mut launch = self.launch.clone();
        if let Some(program) = self.first_program.take() {
            launch.program = program;
        }
        let process = Process::start(&launch);
        let process = process
            .with_context(|| format!("cannot start {} for {}", launch.program.display(), self.name))?;
        self.process = Some(process);
        self.boot += 1;
        self.paused = false;
        Ok(())
    }

    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Whether the node has a process that is not paused.
    pub fn runs(&self) -> bool {
        self.process.is_some() && !self.paused
    }

    /// Sends SIGKILL without waiting, so that several nodes can be killed at once. Call [`Node::reap`]
    /// afterwards.
    pub fn send_kill(&self) {
        if let Some(process) = &self.process {
            // Fails only if the process has already exited.
            let _ = process.signal(Signal::KILL);
        }
    }

    /// Sends SIGKILL and waits for the exit. Returns whether the process was still alive.
    pub fn kill(&mut self) -> bool {
        self.paused = false;
        self.process.take().is_some_and(Process::kill)
    }

    /// Waits for a killed process to exit.
    pub fn reap(&mut self) {
        self.kill();
    }

    /// Pauses the process with SIGSTOP.
    ///
    /// # Errors
    /// Fails if the signal cannot be sent.
    pub fn pause(&mut self) -> Result<()> {
        self.signal(Signal::STOP)?;
        self.paused = true;
        Ok(())
    }

    /// Whether the kernel reports the process as stopped.
    pub fn is_stopped(&self) -> bool {
        self.process.as_ref().and_then(Process::state) == Some('T')
    }

    /// Resumes the process with SIGCONT.
    ///
    /// # Errors
    /// Fails if the signal cannot be sent.
    pub fn resume(&mut self) -> Result<()> {
        self.paused = false;
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM to the process.
    ///
    /// # Errors
    /// Fails if the signal cannot be sent.
    pub fn terminate(&mut self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let Some(process) = &self.process else { bail!("node {} is not running", self.name) };
        process.signal(signal).with_context(|| format!("cannot signal {}", self.name))
    }

    /// Reaps the process and returns its status if it has exited. Each exit is reported once.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.ended().ok().flatten()?;
        self.process = None;
        self.paused = false;
        Some(status)
    }

    pub fn resident_bytes(&self) -> u64 {
        self.pid().map_or(0, resident_bytes)
    }

    pub fn usage(&self) -> Usage {
        let entries = |name| {
            let listing = self.pid().and_then(|pid| std::fs::read_dir(format!("/proc/{pid}/{name}")).ok());
            listing.map_or(0, |listing| listing.count() as u64)
        };
        let mut files = Vec::new();
        // The node may remove files meanwhile.
        _ = list(&self.data.join("meta"), &mut files);
        let sizes = files.iter().filter_map(|file| Some(file.metadata().ok()?.len()));
        Usage { open_files: entries("fd"), threads: entries("task"), metadata_bytes: sizes.sum() }
    }

    /// Everything that the running process printed so far.
    pub fn output(&self) -> String {
        let Some(process) = &self.process else { return String::new() };
        read_from(&self.launch.log, process.log_start()).unwrap_or_default()
    }

    /// Returns the last lines of the node's log.
    pub fn tail(&self) -> String {
        let text = read_from(&self.launch.log, 0).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    /// Lists the files in the node's active store directory, the `store-N` with the highest N. Lower-numbered
    /// directories hold quarantined corrupt stores.
    ///
    /// # Errors
    /// Fails if a directory cannot be read.
    pub fn files_in_use(&self) -> io::Result<Vec<PathBuf>> {
        let number = |store: &PathBuf| -> u64 {
            let name = store.file_name().unwrap_or_default().to_string_lossy();
            name.strip_prefix("store-").and_then(|number| number.parse().ok()).unwrap_or(1)
        };
        let mut files = Vec::new();
        if let Some(store) = self.stores()?.iter().max_by_key(|store| number(store)) {
            list(store, &mut files)?;
        }
        files.sort();
        Ok(files)
    }

    /// Deletes the node's stores to simulate disk replacement, and returns their size in bytes. Raft state is
    /// kept, as if on a separate disk.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn wipe(&self) -> io::Result<u64> {
        let mut bytes = 0;
        for store in self.stores()? {
            let mut files = Vec::new();
            list(&store, &mut files)?;
            for file in files {
                bytes += std::fs::metadata(file)?.len();
            }
            std::fs::remove_dir_all(store)?;
        }
        Ok(bytes)
    }

    /// Lists the store directories: `store`, `store-2` and so on.
    fn stores(&self) -> io::Result<Vec<PathBuf>> {
        let mut stores = Vec::new();
        for entry in std::fs::read_dir(&self.data)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name == "store" || name.starts_with("store-") {
                stores.push(entry.path());
            }
        }
        Ok(stores)
    }
}

fn list(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            list(&entry.path(), files)?;
        } else {
            files.push(entry.path());
        }
    }
    Ok(())
}

fn read_from(path: &Path, start: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(start))?;
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}
