//! A lease that keeps two backups from using one target at the same time.
//!
//! Each backup writes a lock file of its own and then lists the others, which needs no conditional writes. The age of
//! a lock is measured with the target's timestamps, so the clients' clocks need not agree.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{anyhow, bail};
use tokio::time::{Instant, sleep};

use super::target::Target;
use super::unique_id;
use crate::time::{self, now_unix_nano};

const LOCKS: &str = "locks";

const RENEW_INTERVAL: Duration = Duration::from_secs(15);
/// The holder stops if it has not renewed its lock for this long.
const LEASE: Duration = Duration::from_secs(90);
/// Other backups ignore a lock of this age. The margin covers the holder's requests in flight.
const STALE_AFTER: Duration = Duration::from_secs(120);

/// Backups that start at the same instant see each other's locks and both withdraw, so each tries several times.
const ATTEMPTS: u32 = 3;

pub(super) struct Lock<'a> {
    target: &'a Target,
    name: String,
    holder: String,
    renewed_at: Cell<Instant>,
}

impl<'a> Lock<'a> {
    /// # Errors
    /// Fails if another backup holds the lock.
    pub(super) async fn acquire(target: &'a Target) -> anyhow::Result<Lock<'a>> {
        let holder =
            serde_json::json!({ "pid": std::process::id(), "started": time::format(now_unix_nano()) });
        let name = format!("{LOCKS}/{:016x}.json", unique_id());
        let lock = Lock { target, name, holder: holder.to_string(), renewed_at: Cell::new(Instant::now()) };
        let mut attempt = 1;
        while let Some(other) = lock.try_acquire().await? {
            target.remove(&lock.name).await?;
            if attempt == ATTEMPTS {
                let holder = target.read(&other).await.unwrap_or_default();
                bail!(
                    "cannot lock {}: another backup is running ({other}: {}). The lock of a killed backup expires after {} s",
                    target.name,
                    String::from_utf8_lossy(&holder),
                    STALE_AFTER.as_secs()
                );
            }
            attempt += 1;
            sleep(Duration::from_millis(100 + unique_id() % 900)).await;
        }
        Ok(lock)
    }

    /// Writes the lock file and deletes stale ones. Returns the name of another live lock, if any.
    async fn try_acquire(&self) -> anyhow::Result<Option<String>> {
        self.write().await?;
        let mut locks = self.target.modification_times(LOCKS).await?;
        let now = locks.remove(&self.name).ok_or_else(|| self.lost())?;
        for (name, modified) in locks {
            if (now - modified).to_std().unwrap_or_default() < STALE_AFTER {
                return Ok(Some(name));
            }
            self.target.remove(&name).await?;
        }
        Ok(None)
    }

    async fn write(&self) -> anyhow::Result<()> {
        let started = Instant::now();
        self.target.write(&self.name, self.holder.clone().into_bytes()).await?;
        self.renewed_at.set(started);
        Ok(())
    }

    fn lost(&self) -> anyhow::Error {
        anyhow!(
            "lost the lock on {}: this process was paused or cut off; run the backup again",
            self.target.name
        )
    }

    /// Fails if another backup may have taken over. Call before each step that it would endanger.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        // The monotonic clock stands still while a machine is suspended, so also look for the file.
        let is_held = self.target.exists(&self.name).await? && self.renewed_at.get().elapsed() < LEASE;
        if is_held { Ok(()) } else { Err(self.lost()) }
    }

    /// Renews the lock until it is lost.
    pub(super) async fn keep_alive(&self) -> anyhow::Error {
        loop {
            sleep(RENEW_INTERVAL).await;
            let renewed = async {
                self.check().await?;
                self.write().await
            };
            if let Err(error) = renewed.await
                && self.renewed_at.get().elapsed() >= LEASE
            {
                return error;
            }
        }
    }

    pub(super) async fn release(self) {
        if let Err(error) = self.target.remove(&self.name).await {
            eprintln!("warning: {error}; the lock expires after {} s", STALE_AFTER.as_secs());
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "ages a real file")]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[tokio::test]
    async fn a_lock_excludes_others_until_it_is_released_or_stale() {
        let dir = tempfile::tempdir().unwrap();
        let target = Target::open(dir.path().to_str().unwrap(), true).unwrap();
        let first = Lock::acquire(&target).await.unwrap();
        let refused = Lock::acquire(&target).await.err().unwrap();
        assert!(refused.to_string().contains("another backup is running"), "{refused}");
        first.check().await.unwrap();
        first.release().await;

        let paused = Lock::acquire(&target).await.unwrap();
        let file = std::fs::File::open(dir.path().join(&paused.name)).unwrap();
        file.set_modified(SystemTime::now() - 2 * STALE_AFTER).unwrap();
        let successor = Lock::acquire(&target).await.unwrap();
        assert!(paused.check().await.is_err());
        successor.check().await.unwrap();
    }
}
