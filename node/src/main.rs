//! The `oteld` binary.

use tikv_jemalloc_ctl::{Access, AsName};

/// The C library's allocator keeps what flushes and merges free, in each thread's arena: a store under load had six times
/// as much resident after some minutes, and grew on. This one gives it back, also while nothing happens. It
/// replaces `malloc` too, so it serves zstd and the TLS library, and heap profiles include them.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// With less memory than this, in bytes, freed pages go back to the kernel at once.
const EAGER_PURGE_BELOW: u64 = 2 << 30;

fn main() -> std::process::ExitCode {
    if oteld_env::machine::memory_bytes() < EAGER_PURGE_BELOW
        && let Err(error) = purge_eagerly()
    {
        eprintln!("oteld: cannot configure the allocator, so large requests may exhaust the memory: {error}");
    }
    oteld::cli::main(oteld_cache::open)
}

/// By default, each of jemalloc's arenas keeps freed pages for 10 s. A few large requests on different threads then
/// fill a small container, although each fits its memory budget. Must run before other threads create arenas.
fn purge_eagerly() -> tikv_jemalloc_ctl::Result<()> {
    b"arenas.dirty_decay_ms\0".name().write(0_isize)?;
    b"arena.0.dirty_decay_ms\0".name().write(0_isize)
}
