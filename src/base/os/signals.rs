//! Signals to this process. On Windows, these are the events of its console.

use std::io;

pub use super::system::Signal;

/// A signal that the program handles.
#[derive(Clone, Copy, Debug)]
pub enum SignalKind {
    /// SIGINT, or Ctrl-C.
    Interrupt,
    /// SIGTERM. On Windows: Ctrl-Break, a closed console or a shutdown.
    Terminate,
    /// SIGHUP, which never arrives on Windows.
    Hangup,
}

/// The signals that stop a program.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    /// Installs the handlers. From then on, these signals no longer end the process.
    ///
    /// # Errors
    ///
    /// Fails if the system rejects a handler.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: Signal::listen(SignalKind::Interrupt)?,
            terminate: Signal::listen(SignalKind::Terminate)?,
        })
    }

    /// Waits for one of the signals.
    pub async fn stop(&mut self) {
        tokio::select! {
            () = self.interrupt.recv() => {}
            () = self.terminate.recv() => {}
        }
    }
}
