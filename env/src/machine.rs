//! Memory limits and memory settings of the host.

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
