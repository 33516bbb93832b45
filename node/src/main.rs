//! The `oteld` binary.

/// The C library's allocator keeps what flushes and merges free, in each thread's arena: a store under load had six times
/// as much resident after some minutes, and grew on. This one gives it back, also while nothing happens.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    oteld::cli::main(oteld_cache::open)
}
