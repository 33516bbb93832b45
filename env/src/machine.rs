//! Memory limits and settings of the host, and the resource usage of this process.

use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System, get_current_pid};

/// Disables transparent huge pages for this process, if the kernel supports that. Many distributions enable
/// them, which doubles an idle node's resident memory without making it faster.
pub fn without_huge_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Returns the memory available to this process in bytes: the machine's total, or the cgroup limit if lower.
/// Returns `u64::MAX` if unknown.
pub fn memory_bytes() -> u64 {
    let (Ok(mut system), Ok(own)) = (System::new(), get_current_pid()) else { return u64::MAX };
    system.refresh_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[own]), false, ProcessRefreshKind::nothing());
    let limits = system.process(own).and_then(|process| process.cgroup_limits()).or(system.cgroup_limits());
    limits.map_or(system.total_memory(), |limits| limits.total_memory)
}

/// The resource usage of this process.
#[derive(Clone, Copy, Debug)]
pub struct ProcessUsage {
    /// User and system time of all threads.
    pub cpu: Duration,
    pub resident_bytes: u64,
    pub start_unix_seconds: u64,
}

/// Returns `None` if the operating system does not report the usage.
pub fn process_usage() -> Option<ProcessUsage> {
    // Reused, so that a change of the clock does not change the start time.
    static SYSTEM: LazyLock<Option<Mutex<System>>> = LazyLock::new(|| System::new().ok().map(Mutex::new));
    let mut system = SYSTEM.as_ref()?.lock();
    let own = get_current_pid().ok()?;
    let fields = ProcessRefreshKind::nothing().without_tasks().with_cpu().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[own]), false, fields);
    system.process(own).map(|process| ProcessUsage {
        cpu: Duration::from_millis(process.accumulated_cpu_time()),
        resident_bytes: process.memory(),
        start_unix_seconds: process.start_time(),
    })
}
