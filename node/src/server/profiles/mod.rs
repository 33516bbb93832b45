//! CPU and heap profiles at `/debug/pprof`, in the format of `go tool pprof`.
//!
//! pprof-rs samples the CPU, and jemalloc samples allocations (`main.rs` enables that). Their own encoders would add a
//! second protobuf library, or remove prost's recursion limit from the whole binary.

mod encoding;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::StatusCode;
use oteld_env::Env;
use oteld_env::machine::{memory_bytes, process_usage};
use serde::Deserialize;
use thiserror::Error;
use tikv_jemalloc_ctl::raw;
use tokio::sync::Mutex;

use self::encoding::{Stack, encode};

/// Not a round number, so that samples do not coincide with periodic work.
const SAMPLES_PER_SECOND: i32 = 99;
const SECONDS_DEFAULT: u64 = 30;
const SECONDS_MAX: u64 = 300;

/// A signal handler cannot safely unwind the stack from within these libraries, so their samples are dropped.
const UNSAFE_LIBRARIES: [&str; 4] = ["libc.", "libgcc", "libpthread", "vdso"];

/// pprof-rs keeps a table of 66 MiB from the first profile on, and has a second one at the end of each. The symbols add
/// to that.
const CPU_PROFILER_BYTES: u64 = 256 << 20;

const INDEX: &str = "\
/debug/pprof/profile?seconds=30    CPU time
/debug/pprof/heap                  memory in use
";

/// Both profilers belong to the process, which can have several nodes.
static CPU_PROFILER: Mutex<()> = Mutex::const_new(());
static HEAP_PROFILER: Mutex<()> = Mutex::const_new(());

/// The reason why a request gets no profile.
#[derive(Debug, Error)]
enum ProfileError {
    #[error("`seconds` must be between 1 and {SECONDS_MAX}")]
    InvalidDuration,
    #[error("a CPU profile is being recorded; retry when it ends")]
    Busy,
    #[error("a CPU profile needs {} MiB of free memory", CPU_PROFILER_BYTES >> 20)]
    NoMemory,
    #[error("cannot record the profile: {0}")]
    CpuProfiler(#[from] pprof::Error),
    #[error("cannot record the profile: {0}")]
    HeapDump(#[from] io::Error),
    #[error("cannot record the profile: jemalloc's dump has an unknown format")]
    UnknownFormat,
}

impl IntoResponse for ProfileError {
    fn into_response(self) -> Response {
        let status = match self {
            ProfileError::InvalidDuration => StatusCode::BAD_REQUEST,
            ProfileError::Busy => StatusCode::CONFLICT,
            ProfileError::NoMemory => StatusCode::SERVICE_UNAVAILABLE,
            ProfileError::CpuProfiler(_) | ProfileError::HeapDump(_) | ProfileError::UnknownFormat => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        (status, format!("{self}\n")).into_response()
    }
}

struct Profiler {
    env: Env,
    data_dir: PathBuf,
    /// The path of jemalloc's dumps, terminated by a NUL byte.
    dump_path: OnceLock<&'static str>,
}

#[derive(Deserialize)]
struct Parameters {
    seconds: Option<u64>,
}

pub(super) fn router(env: &Env, data_dir: &Path) -> Router {
    Router::new()
        .route("/debug/pprof", get(INDEX))
        .route("/debug/pprof/", get(INDEX))
        .route("/debug/pprof/profile", get(cpu))
        .route("/debug/pprof/heap", get(heap))
        .with_state(Arc::new(Profiler {
            env: env.clone(),
            data_dir: data_dir.to_owned(),
            dump_path: OnceLock::new(),
        }))
}

async fn cpu(
    State(profiler): State<Arc<Profiler>>,
    Query(parameters): Query<Parameters>,
) -> Result<Vec<u8>, ProfileError> {
    let seconds = parameters.seconds.unwrap_or(SECONDS_DEFAULT);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        return Err(ProfileError::InvalidDuration);
    }
    let _exclusive = CPU_PROFILER.try_lock().map_err(|_| ProfileError::Busy)?;
    let tasks = profiler.env.tasks.clone();
    let start = move || {
        let resident_bytes = process_usage().map_or(0, |usage| usage.resident_bytes);
        if resident_bytes + CPU_PROFILER_BYTES > memory_bytes() {
            return Err(ProfileError::NoMemory);
        }
        // pprof-rs needs a temporary file, and a container may have no other writable directory.
        if tempfile::tempfile().is_err() {
            _ = tempfile::env::override_temp_dir(&profiler.data_dir);
        }
        let builder = pprof::ProfilerGuardBuilder::default().frequency(SAMPLES_PER_SECOND);
        Ok(builder.blocklist(&UNSAFE_LIBRARIES).build()?)
    };
    // Dropping the guard stops the sampling, also if the client disconnects.
    let guard = tasks.blocking(start).await?;
    let duration = Duration::from_secs(seconds);
    tokio::time::sleep(duration).await;
    tasks.blocking(move || Ok(encode(("cpu", "nanoseconds"), duration, cpu_stacks(&guard)?))).await
}

fn cpu_stacks(guard: &pprof::ProfilerGuard<'_>) -> Result<Vec<Stack>, ProfileError> {
    let stack = |(frames, samples): (pprof::Frames, isize)| Stack {
        functions: frames.frames.iter().flatten().map(pprof::Symbol::name).collect(),
        value: samples as i64 * 1_000_000_000 / i64::from(SAMPLES_PER_SECOND),
    };
    Ok(guard.report().build()?.data.into_iter().map(stack).collect())
}

async fn heap(State(profiler): State<Arc<Profiler>>) -> Result<Vec<u8>, ProfileError> {
    let exclusive = HEAP_PROFILER.lock().await;
    let tasks = profiler.env.tasks.clone();
    let record = move || {
        let _exclusive = exclusive;
        let dump = profiler.dump_heap()?;
        let sites = allocation_sites(&dump).ok_or(ProfileError::UnknownFormat)?;
        let stack = |(addresses, value): (Vec<usize>, i64)| {
            let functions = addresses.into_iter().map(function_at).skip_while(|name| is_allocator(name));
            Stack { functions: functions.collect(), value }
        };
        Ok(encode(("inuse_space", "bytes"), Duration::ZERO, sites.into_iter().map(stack).collect()))
    };
    tasks.blocking(record).await
}

impl Profiler {
    #[allow(clippy::disallowed_methods, reason = "jemalloc writes to the real disk")]
    #[expect(unsafe_code, reason = "tikv-jemalloc-ctl has no safe function for `prof.dump`")]
    fn dump_heap(&self) -> io::Result<String> {
        let path = self.data_dir.join("heap-profile");
        let terminated = self.dump_path.get_or_init(|| format!("{}\0", path.display()).leak());
        // SAFETY: `prof.dump` takes a pointer to a NUL-terminated string, which it only reads.
        let written = unsafe { raw::write_str(b"prof.dump\0", terminated.as_bytes()) };
        written.map_err(|error| {
            io::Error::other(format!("jemalloc's profiler is off, or cannot write: {error}"))
        })?;
        let dump = std::fs::read_to_string(&path);
        std::fs::remove_file(&path).and(dump)
    }
}

/// Returns the return addresses of each stack in a dump, and the estimated bytes that it allocated and has not freed.
///
/// Source: jemalloc(3), "HEAP PROFILE FORMAT".
fn allocation_sites(dump: &str) -> Option<Vec<(Vec<usize>, i64)>> {
    let mut lines = dump.lines();
    let interval_bytes: f64 = lines.next()?.strip_prefix("heap_v2/")?.parse().ok()?;
    let mut sites = Vec::new();
    while let Some(stack) = lines.find_map(|line| line.strip_prefix("@ ")) {
        let address = |word: &str| usize::from_str_radix(word.strip_prefix("0x")?, 16).ok();
        let addresses = stack.split_whitespace().map(address).collect::<Option<_>>()?;
        let mut totals = lines.next()?.trim_start().strip_prefix("t*: ")?.split([':', ' ']);
        let objects: f64 = totals.next()?.parse().ok()?;
        let bytes: f64 = totals.nth(1)?.parse().ok()?;
        if objects > 0.0 {
            // The larger an allocation, the likelier it is to be sampled.
            let probability = 1.0 - (-bytes / objects / interval_bytes).exp();
            sites.push((addresses, (bytes / probability) as i64));
        }
    }
    Some(sites)
}

fn function_at(address: usize) -> String {
    let mut name = None;
    // With debug info, the last symbol is the function into which the others are inlined.
    backtrace::resolve(address as *mut _, |symbol| name = symbol.name().map(|name| format!("{name:#}")));
    name.unwrap_or_else(|| format!("{address:#x}"))
}

/// Returns whether a function belongs to jemalloc or to Rust's collections, and so says nothing about the purpose of memory.
fn is_allocator(function: &str) -> bool {
    let entry_points =
        ["malloc", "mallocx", "calloc", "realloc", "rallocx", "posix_memalign", "aligned_alloc"];
    let prefixes =
        ["_rjem_", "prof_", "do_rallocx", "__rust", "tikv_jemalloc", "alloc::", "core::", "hashbrown::"];
    entry_points.contains(&function)
        || prefixes.iter().any(|prefix| function.trim_start_matches('<').starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sampled_bytes_are_scaled_by_their_probability() {
        let dump = "heap_v2/1000\n  t*: 3: 102000 [0: 0]\n  t0: 3: 102000 [0: 0]\n\
                    @ 0x1a 0x2b\n  t*: 2: 2000 [0: 0]\n  t0: 2: 2000 [0: 0]\n\
                    @ 0x3c\n  t*: 0: 0 [0: 0]\n\
                    @ 0x4d\n  t*: 1: 100000 [0: 0]\n\nMAPPED_LIBRARIES:\n";
        assert_eq!(allocation_sites(dump).unwrap(), [(vec![0x1a, 0x2b], 3163), (vec![0x4d], 100_000)]);
        assert_eq!(allocation_sites("heap_v3/1000\n"), None);
    }
}
