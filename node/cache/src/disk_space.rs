//! Sizes the disk tier and reserves its space at startup.
//!
//! foyer's disk tier cannot shrink at run time. Its files are sparse, so without a reservation a query could later
//! use up the free space that the WAL needs.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use oteld_env::objects::BlockCacheOptions;
use oteld_env::{Disk, RealDisk};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use tracing::warn;

/// Target number of cache files. A file is foyer's unit of eviction, and each stays open.
const FILES: u64 = 64;

/// Minimum number of cache files: one write can span three, and foyer keeps another one empty.
const FILES_MIN: u64 = 8;

const MIB: u64 = 1 << 20;

/// Prefix of the directory with the cache files. The file size follows it, so a new size starts an empty cache.
const DIR_PREFIX: &str = "blocks-";

/// The files of the disk tier.
#[derive(Clone, Debug)]
pub(crate) struct DiskLayout {
    pub dir: PathBuf,
    pub file_bytes: u64,
    files: u64,
}

impl DiskLayout {
    /// Chooses the layout and deletes the cache files outside it. Returns `None` if there is to be no disk tier.
    ///
    /// The tier takes at most half of the space that is available beyond `min_free_bytes`.
    pub(crate) fn prepare(options: &BlockCacheOptions) -> io::Result<Option<DiskLayout>> {
        let mut layouts = list(&options.dir)?;
        layouts.retain(|path| file_name(path).starts_with(DIR_PREFIX));
        let mut available = RealDisk::new().free_bytes(&options.dir)?;
        for layout in &layouts {
            for file in list(layout)? {
                available += file.metadata()?.blocks() * 512;
            }
        }
        let capacity = options.disk_bytes_max.min(available.saturating_sub(options.min_free_bytes) / 2);
        // A power of two, so that small changes of the free space keep the cached blocks.
        let file_bytes = (capacity / FILES).clamp(4 * MIB, 1024 * MIB).next_power_of_two();
        let dir = options.dir.join(format!("{DIR_PREFIX}{file_bytes}"));
        layouts.iter().filter(|layout| **layout != dir).try_for_each(fs::remove_dir_all)?;
        fs::create_dir_all(&dir)?;
        let files = Some(capacity / file_bytes).filter(|files| *files >= FILES_MIN).unwrap_or(0);
        if files < options.disk_bytes_max / file_bytes {
            warn!(
                bytes = files * file_bytes,
                "the disk cache is smaller than `object_store.cache_bytes_max`: it needs at least 32 MiB and \
                 takes at most half of the free space"
            );
        }
        // foyer numbers its files and leaves the ones beyond its capacity behind.
        list(&dir)?.iter().skip(files as usize).try_for_each(fs::remove_file)?;
        Ok((files > 0).then_some(DiskLayout { dir, file_bytes, files }))
    }

    /// Capacity of the disk tier in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.files * self.file_bytes
    }

    /// Frees the space of a disk tier that failed to open. Truncates, because foyer keeps the files open.
    pub(crate) fn release(&self) {
        for path in list(&self.dir).unwrap_or_default() {
            // Best effort: the next start sizes the tier again.
            let _ = fs::File::create(path);
        }
    }

    /// Replaces the content of the files with zeros.
    pub(crate) fn erase(&self) -> io::Result<()> {
        for path in list(&self.dir)? {
            let file = OpenOptions::new().write(true).truncate(true).open(path)?;
            file.set_len(self.file_bytes)?;
            file.sync_all()?;
        }
        self.reserve()
    }

    /// Allocates the files that foyer created, if the file system supports it.
    pub(crate) fn reserve(&self) -> io::Result<()> {
        for path in list(&self.dir)? {
            let file = OpenOptions::new().write(true).open(path)?;
            if file.metadata()?.blocks() * 512 < self.file_bytes {
                match fallocate(&file, FallocateFlags::empty(), 0, self.file_bytes) {
                    Ok(()) | Err(Errno::OPNOTSUPP) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The entries of a directory, sorted by name.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}
