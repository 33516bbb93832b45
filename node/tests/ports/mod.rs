//! Allocates ports that test nodes can reuse across restarts.

use std::net::TcpListener;
use std::sync::Mutex;

/// Returns `N` unused loopback ports. They are below the kernel's ephemeral range, so that an outgoing
/// connection cannot take the port of a stopped node.
pub(crate) fn free_ports<const N: usize>() -> [u16; N] {
    static NEXT: Mutex<u32> = Mutex::new(0);
    let mut next = NEXT.lock().unwrap();
    let range = 12_000..32_000;
    if *next == 0 {
        // Concurrent test processes start at different offsets.
        *next = std::process::id().wrapping_mul(97);
    }
    std::array::from_fn(|_| {
        loop {
            *next = next.wrapping_add(1);
            let port = range.start + (*next % u32::from(range.end - range.start)) as u16;
            if TcpListener::bind(("127.0.0.1", port)).is_ok() {
                return port;
            }
        }
    })
}
