//! `oteld run --faults FILE`: injects clock, disk and network faults into a real process, with the same
//! mechanisms as the simulator. [`oteld_env::faults`] defines the file format and the control commands.

mod control;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use oteld_env::disk::Disk;
use oteld_env::faults::FaultsFile;
use oteld_env::net::Redirects;
use oteld_env::{Clock, Env, FaultyDisk, Net, RealDisk};
use thiserror::Error;

/// A failure to set up fault injection.
#[derive(Debug, Error)]
pub enum FaultsError {
    #[error("cannot read the fault configuration {path}: {error}")]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("invalid fault configuration {path}: {error}")]
    Invalid { path: PathBuf, error: serde_json::Error },
    #[error("cannot listen for fault commands on {path}: {error}")]
    Listen { path: PathBuf, error: io::Error },
}

/// Fault-injecting clock, disk and network of this process. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Faults {
    file: Arc<FaultsFile>,
    clock: Clock,
    disk: FaultyDisk,
    detours: &'static Redirects,
}

impl Faults {
    /// Loads the fault configuration passed with `--faults`.
    ///
    /// # Errors
    /// Fails if the file cannot be read or parsed.
    pub fn from_file(path: &Path) -> Result<Faults, FaultsError> {
        let bytes = RealDisk::new().read(path);
        let bytes = bytes.map_err(|error| FaultsError::Unreadable { path: path.to_owned(), error })?;
        let file = serde_json::from_slice(&bytes)
            .map_err(|error| FaultsError::Invalid { path: path.to_owned(), error })?;
        Ok(Faults::new(file))
    }

    pub fn new(file: FaultsFile) -> Faults {
        Faults {
            clock: Clock::real(),
            disk: FaultyDisk::new(file.seed, file.power_loss),
            detours: Redirects::leak(file.dial.clone()),
            file: Arc::new(file),
        }
    }

    /// Returns an environment whose clock, disk and network inject the faults.
    pub fn env(&self) -> Env {
        Env {
            clock: self.clock.clone(),
            disk: Arc::new(self.disk.clone()),
            net: Net::Redirected(self.detours),
            ..Env::real()
        }
    }

    /// Returns the delay to add to each request to the object store.
    pub fn object_store_latency(&self) -> Duration {
        Duration::from_millis(self.file.object_store_latency_ms)
    }

    /// Logs that fault injection is enabled and starts serving the control socket, if one is configured.
    ///
    /// # Errors
    /// Fails if the socket cannot be bound.
    pub async fn listen(&self) -> Result<(), FaultsError> {
        tracing::warn!(
            power_loss = self.file.power_loss,
            "fault injection is enabled (--faults): this process may lose data; use it for tests only"
        );
        match &self.file.control {
            Some(path) => control::listen(self, path).await,
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use oteld_env::faults::{FaultCommand, FaultReply};
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixStream;

    use super::*;

    fn file(text: &str) -> Result<Faults, FaultsError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("faults.json");
        RealDisk::new().replace(&path, text.as_bytes()).unwrap();
        Faults::from_file(&path)
    }

    #[test]
    fn a_file_with_an_unknown_key_is_refused_by_name() {
        let faults = file(r#"{"seed":7,"power_loss":true,"dial":{"127.0.0.1:1":"127.0.0.1:2"}}"#).unwrap();
        assert!(faults.file.power_loss && faults.file.seed == 7 && faults.file.control.is_none());
        let error = file("{\"seed\":7,\n\"powerloss\":true}").unwrap_err().to_string();
        assert!(error.contains("powerloss") && error.contains("line 2"), "{error}");
        assert!(
            Faults::from_file(Path::new("/nowhere/faults"))
                .unwrap_err()
                .to_string()
                .contains("/nowhere/faults")
        );
    }

    #[test]
    fn commands_are_read_as_they_are_documented() {
        let read = |line: &str| serde_json::from_str::<FaultCommand>(line);
        for line in [
            r#"{"do":"clock","offset_ms":-30000}"#,
            r#"{"do":"disk","fault":"eio","on":"sync"}"#,
            r#"{"do":"disk","fault":"slow","on":"any_change","after":3,"count":null,"ms":50}"#,
            r#"{"do":"capacity","bytes":null}"#,
            r#"{"do":"dial","map":{"127.0.0.1:7001":"127.0.0.1:9001"}}"#,
            r#"{"do":"crash_at","point":"flush.before_commit","nth":1}"#,
            r#"{"do":"heal"}"#,
            r#"{"do":"stats"}"#,
        ] {
            let command = read(line).unwrap_or_else(|error| panic!("{line}: {error}"));
            let written = serde_json::to_string(&command).unwrap();
            assert_eq!(read(&written).unwrap(), command);
        }
        for line in [
            r#"{"do":"explode"}"#,
            r#"{"do":"clock","offset":1}"#,
            r#"{"do":"disk","fault":"eio","on":"sync","n":1}"#,
        ] {
            assert!(read(line).is_err(), "{line}");
        }
    }

    #[tokio::test]
    async fn the_control_socket_executes_commands_and_replies() {
        let dir = tempfile::tempdir().unwrap();
        let control = dir.path().join("control.sock");
        let text = format!(r#"{{"control":{control:?},"power_loss":true}}"#);
        let faults = file(&text).unwrap();
        // Simulate a stale socket file left by a killed process.
        RealDisk::new().open(&control, true).unwrap();
        faults.listen().await.unwrap();
        let env = faults.env();
        let stream = UnixStream::connect(&control).await.unwrap();
        let (read, mut write) = stream.into_split();
        let mut lines = BufReader::new(read).lines();
        let mut say = async |line: &str| -> FaultReply {
            write.write_all(format!("{line}\n").as_bytes()).await.unwrap();
            serde_json::from_str(&lines.next_line().await.unwrap().unwrap()).unwrap()
        };
        assert_eq!(say(r#"{"do":"clock","offset_ms":-3600000}"#).await, FaultReply::ok());
        let unknown = say(r#"{"do":"explode"}"#).await;
        assert!(!unknown.ok && unknown.error.unwrap().contains("explode"));
        let nowhere = say(r#"{"do":"crash_at","point":"nowhere"}"#).await;
        assert!(nowhere.error.unwrap().contains("wal.group_synced"));
        assert!(say(r#"{"do":"disk","fault":"eio","on":"sync"}"#).await.ok);
        let opened = env.disk.open(&dir.path().join("new"), true).unwrap();
        opened.write_all_at(0, b"four").unwrap();
        assert!(opened.sync_data().is_err(), "the fault is armed");
        opened.write_all_at(4, b"more").unwrap();
        env.disk.crash_point("wal.group_synced");
        let stats = say(r#"{"do":"stats"}"#).await.stats.unwrap();
        assert_eq!((stats.unsynced_bytes, stats.unsynced_files), (4, 1));
        assert_eq!((stats.struck.eio, stats.clock_offset_ms), (1, -3_600_000));
        assert_eq!(stats.points, [("wal.group_synced".to_owned(), 1)].into());
        assert!(say(r#"{"do":"heal"}"#).await.ok);
        assert_eq!(env.clock.error_nanos(), 0);
    }
}
