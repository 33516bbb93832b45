//! Handling of the shutdown signals SIGINT and SIGTERM.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listener for SIGINT and SIGTERM. A signal that arrives between waits is not lost.
#[derive(Debug)]
pub struct Signals {
    interrupted: Signal,
    terminated: Signal,
}

impl Signals {
    /// Installs the SIGINT and SIGTERM handlers.
    ///
    /// # Errors
    /// Fails if a handler cannot be registered.
    pub fn listen() -> io::Result<Signals> {
        Ok(Signals {
            interrupted: signal(SignalKind::interrupt())?,
            terminated: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for SIGINT or SIGTERM.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupted.recv() => {}
            _ = self.terminated.recv() => {}
        }
    }
}
