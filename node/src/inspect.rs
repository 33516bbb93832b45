//! `oteld segment`: breaks down the size of a segment file by column.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use oteld_env::Env;
use oteld_store::segment::{SegmentError, SegmentFile};

/// Returns a summary of a segment file and a table of its column sizes, largest first.
///
/// # Errors
/// Fails if the file is unreadable, corrupt or not a segment.
pub(crate) fn describe(env: &Env, path: &Path) -> Result<String, SegmentError> {
    let file = SegmentFile::open(env.disk.clone(), path)?;
    file.verify()?;
    let info = file.info();
    let time = |unix_nano| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_nanos(unix_nano));
    let mut tenants: Vec<&str> = file.groups().iter().map(|group| &*group.tenant.0).collect();
    tenants.sort_unstable();
    tenants.dedup();
    let mut text = format!(
        "{}: {} from {} to {}\n{} rows in {} bytes, {} shards, tenants: {}\n\n{:<34}{:>14}{:>9}{:>10}\n",
        path.display(),
        info.signal.name(),
        time(info.min_time_unix_nano),
        time(info.max_time_unix_nano),
        info.rows,
        info.bytes,
        info.shards.len(),
        tenants.join(", "),
        "COLUMN",
        "BYTES",
        "SHARE",
        "PER ROW"
    );
    let mut shares = file.size_breakdown();
    shares.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    for (name, bytes) in shares {
        let share = bytes as f64 * 100.0 / info.bytes as f64;
        let per_row = bytes as f64 / info.rows.max(1) as f64;
        text += &format!("{name:<34}{bytes:>14}{share:>7.1} %{per_row:>10.2}\n");
    }
    Ok(text)
}
