//! The `oteld` binary.

use tikv_jemalloc_ctl::raw;

/// The C library's allocator keeps what flushes and merges free, in each thread's arena: a store under load had six times
/// as much resident after some minutes, and grew on. This one gives it back, also while nothing happens. It
/// replaces `malloc` too, so it serves zstd and the TLS library, and heap profiles include them.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The options that jemalloc reads before `main`. The variable `MALLOC_CONF` overrides them.
///
/// For `/debug/pprof/heap`, it records the stack of one allocation per 2 MiB. It has one arena per CPU instead of four,
/// because only the threads of an arena reuse its freed pages, and tasks move between threads.
// SAFETY: jemalloc declares this symbol as a weak pointer to a NUL-terminated string, which it only reads.
#[expect(unsafe_code, reason = "only a symbol can set these options")]
#[cfg_attr(target_vendor = "apple", unsafe(export_name = "_rjem_malloc_conf"))]
#[cfg_attr(not(target_vendor = "apple"), unsafe(export_name = "malloc_conf"))]
static ALLOCATOR_OPTIONS: &[u8; 44] = b"prof:true,lg_prof_sample:21,narenas_ratio:1\0";

/// How long jemalloc keeps freed pages for reuse, in milliseconds. With its default of 10 s, a flushed memtable stays
/// resident beside the next two.
const DIRTY_DECAY_MS: isize = 2000;

/// With less memory than this, in bytes, freed pages go back to the kernel at once. Otherwise, a few large requests on
/// different threads fill a small container, although each fits its memory budget.
const EAGER_PURGE_BELOW: u64 = 2 << 30;

fn main() -> std::process::ExitCode {
    let is_small = oteld_env::machine::memory_bytes() < EAGER_PURGE_BELOW;
    if let Err(error) = set_dirty_decay(if is_small { 0 } else { DIRTY_DECAY_MS }) {
        oteld::output::print_error(format_args!(
            "cannot configure the allocator, so large requests may exhaust the memory: {error}"
        ));
    }
    oteld::cli::main(oteld_cache::open)
}

/// Must run before other threads create arenas.
#[expect(unsafe_code, reason = "tikv-jemalloc-ctl has no safe function for these options")]
fn set_dirty_decay(milliseconds: isize) -> tikv_jemalloc_ctl::Result<()> {
    // SAFETY: Both options have the type `ssize_t`, and jemalloc validates their values.
    unsafe {
        raw::write(b"arenas.dirty_decay_ms\0", milliseconds)?;
        raw::write(b"arena.0.dirty_decay_ms\0", milliseconds)
    }
}
