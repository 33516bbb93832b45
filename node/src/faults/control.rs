//! Unix control socket for fault injection. Each command and each reply is one line of JSON.

use std::path::Path;

use oteld_env::disk::{Disk, POINTS};
use oteld_env::faults::{FaultCommand, FaultReply, FaultStats};
use oteld_env::{RealDisk, Tasks};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};

use super::{Faults, FaultsError};

/// Maximum command length in bytes; enough to redirect several hundred network links.
const LINE_BYTES_MAX: u64 = 1 << 20;

pub(super) async fn listen(faults: &Faults, path: &Path) -> Result<(), FaultsError> {
    let failed = |error: std::io::Error| FaultsError::Listen { path: path.to_owned(), error };
    // Remove a stale socket file left by a killed process.
    let real = RealDisk::new();
    if real.exists(path).map_err(failed)? {
        real.remove_file(path).map_err(failed)?;
    }
    let listener = UnixListener::bind(path).map_err(failed)?;
    let faults = faults.clone();
    Tasks::threads().spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let faults = faults.clone();
                    Tasks::threads().spawn(async move { serve_client(&faults, stream).await });
                }
                Err(error) => {
                    tracing::error!(%error, "accept failed on the fault control socket; closing it");
                    return;
                }
            }
        }
    });
    Ok(())
}

/// Serves one client's fault commands until it disconnects.
async fn serve_client(faults: &Faults, stream: UnixStream) {
    let (read, mut write) = stream.into_split();
    let mut read = BufReader::new(read);
    loop {
        let mut line = Vec::new();
        match (&mut read).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        let reply = match serde_json::from_slice(&line) {
            Ok(command) => faults.execute(command),
            Err(error) => FaultReply::error(format!("invalid fault command: {error}")),
        };
        let mut reply = serde_json::to_vec(&reply).expect("a reply is serializable");
        reply.push(b'\n');
        if write.write_all(&reply).await.is_err() {
            return;
        }
    }
}

impl Faults {
    /// Executes a fault injection command.
    pub fn execute(&self, command: FaultCommand) -> FaultReply {
        match command {
            FaultCommand::Stats => return FaultReply::stats(self.stats()),
            FaultCommand::Clock { offset_ms, drift_ppm } => {
                self.clock.set_error(offset_ms.saturating_mul(1_000_000), drift_ppm);
            }
            FaultCommand::Disk(fault) => self.disk.inject(fault),
            FaultCommand::Capacity { bytes } => self.disk.set_capacity_bytes(bytes),
            FaultCommand::Dial { map } => self.detours.set(map),
            FaultCommand::CrashAt { point, nth } => match POINTS.iter().find(|name| **name == point) {
                Some(point) if nth > 0 => self.disk.crash_at(point, nth),
                Some(_) => return FaultReply::error("`nth` must be at least 1".to_owned()),
                None => {
                    let known = POINTS.join(", ");
                    return FaultReply::error(format!(
                        "unknown crash point `{point}`; expected one of {known}"
                    ));
                }
            },
            FaultCommand::Heal => {
                self.disk.heal();
                self.clock.set_error(0, 0);
            }
        }
        FaultReply::ok()
    }

    fn stats(&self) -> FaultStats {
        let unsynced = self.disk.unsynced();
        FaultStats {
            unsynced_bytes: unsynced.bytes,
            unsynced_files: unsynced.files,
            unsynced_names: unsynced.names,
            struck: self.disk.triggered(),
            clock_offset_ms: self.clock.error_nanos() / 1_000_000,
            detours: self.detours.count(),
            points: self.disk.points().into_iter().map(|(name, count)| (name.to_owned(), count)).collect(),
        }
    }
}
