//! Displays the progress of a topology change: a drain, a removal, a move or a rebalance.

use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use oteld_client::{Client, ClientError};
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long progress polling tolerates an unreachable endpoint, which may be restarting.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time without progress after which the cluster's health problems are printed.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Remaining work of a topology change.
pub(crate) struct RemainingWork {
    /// Number of shards that still have to move.
    pub(crate) shards: u64,
    pub(crate) bytes: u64,
    /// Reason why the operation was interrupted, if it was.
    pub(crate) stopped: Option<String>,
}

/// Polls `left` and shows progress until no work remains. Returns false if the operation was interrupted.
/// Prints the cluster's health problems when progress stalls.
pub(crate) async fn follow(
    client: &Client,
    left: impl AsyncFn() -> Result<RemainingWork, ClientError>,
) -> Result<bool, ClientError> {
    let first = left().await?;
    if first.shards > 0 {
        eprintln!("The operation continues if you interrupt this command; run it again to follow progress.");
    }
    let has_bytes = first.bytes > 0;
    let bar = ProgressBar::new(if has_bytes { first.bytes } else { first.shards });
    let template = if has_bytes {
        "{bar:30} {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}, about {eta} left; {msg}"
    } else {
        "{bar:30} {msg}"
    };
    bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
    let is_seen = std::io::stderr().is_terminal();
    let mut now = first;
    let mut said = None;
    let mut heard = Instant::now();
    let mut moved = Instant::now();
    loop {
        let message = format!("shards left: {}", now.shards);
        if !is_seen && now.shards > 0 && said != Some(now.shards) {
            let bytes = if has_bytes { format!(", {}", BinaryBytes(now.bytes)) } else { String::new() };
            eprintln!("{message}{bytes}");
            said = Some(now.shards);
        }
        let value = if has_bytes { now.bytes } else { now.shards };
        bar.set_length(bar.length().unwrap_or_default().max(value));
        bar.set_position(bar.length().unwrap_or_default() - value);
        bar.set_message(message);
        if now.shards == 0 || now.stopped.is_some() {
            bar.finish_and_clear();
            now.stopped.iter().for_each(|reason| eprintln!("{reason}"));
            return Ok(now.stopped.is_none());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        now = match left().await {
            Ok(next) => {
                heard = Instant::now();
                if (next.shards, next.bytes) != (now.shards, now.bytes) {
                    moved = heard;
                }
                next
            }
            Err(ClientError::NoResponse { .. }) if heard.elapsed() < UNREACHABLE_TIMEOUT => now,
            Err(error) => return Err(error),
        };
        if moved.elapsed() >= STALL_TIMEOUT {
            moved = Instant::now();
            let status = client.cluster_status().await;
            let reasons = status.map(|status| [status.reasons, status.notes].concat()).unwrap_or_default();
            let say = || eprintln!("no progress for {} s; {}", STALL_TIMEOUT.as_secs(), reasons.join("; "));
            bar.suspend(say);
        }
    }
}
