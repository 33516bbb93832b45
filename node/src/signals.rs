//! Handling of the shutdown signals SIGINT and SIGTERM, and of the reload signal SIGHUP.

use std::convert::Infallible;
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

/// Listener for SIGHUP. Only the commands that run nodes install it; the signal ends the others.
#[derive(Debug)]
pub struct Hangups(Signal);

impl Hangups {
    /// Installs the SIGHUP handler.
    ///
    /// # Errors
    /// Fails if the handler cannot be registered.
    pub fn listen() -> io::Result<Hangups> {
        signal(SignalKind::hangup()).map(Hangups)
    }

    /// Calls `reload` after each SIGHUP, including one that has arrived before this call.
    pub async fn serve<F: Future<Output = ()>>(&mut self, reload: impl Fn() -> F) -> Infallible {
        while self.0.recv().await.is_some() {
            reload().await;
        }
        std::future::pending().await
    }
}
