//! The limits, clock and signals of this process on Linux and macOS.

use std::io;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getegid, geteuid, getrlimit, setrlimit};
use tokio::signal::unix;

use crate::os::signals::SignalKind;
use crate::os::system::{BOOT_CLOCK, open_files_max};

/// Calls `main` with enough stack for the program.
pub fn with_main_stack<T: Send>(main: fn() -> T) -> T {
    main()
}

/// Returns the time since boot, which includes the time in which the machine was suspended.
#[inline]
pub fn time_since_boot() -> Duration {
    let time = rustix::time::clock_gettime(BOOT_CLOCK);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Returns the user and group of this process, in the form that `chown` takes.
pub fn user_and_group() -> String {
    format!("{}:{}", geteuid().as_raw(), getegid().as_raw())
}

/// Returns how many files this process may open, or `None` if there is no limit.
pub fn open_files_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Returns the bytes of address space that this process may use, or `None` if there is no limit.
pub fn address_space_limit() -> Option<u64> {
    getrlimit(Resource::As).current
}

/// Raises the limit on open files to the maximum, because every connection needs a file descriptor.
pub fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    let current = open_files_max(limit);
    // Ignore the error: if the limit can't be raised, the old one stays.
    let _ = setrlimit(Resource::Nofile, Rlimit { current, ..limit });
}

/// Prevents a crash from writing the memory of this process to a file.
pub fn disable_core_dumps() {
    let no_core = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    // Ignore the error: a sandbox may forbid this call.
    let _ = setrlimit(Resource::Core, no_core);
}

/// Makes a write beyond the file size limit (`ulimit -f`) fail instead of ending the process.
///
/// # Errors
///
/// Fails if the system rejects the handler for SIGXFSZ.
pub fn survive_file_size_limit() -> io::Result<()> {
    let number = rustix::process::Signal::XFSZ.as_raw();
    unix::signal(unix::SignalKind::from_raw(number)).map(drop)
}

/// Ends the process by SIGINT, as if it had no handler for that signal. A shell stops its loop or
/// script after Ctrl-C only if the command has ended this way.
pub fn end_as_interrupted() {
    // Ignore the error: the caller then exits as after any other failure.
    let _ = signal_hook::low_level::emulate_default_handler(signal_hook::consts::SIGINT);
}

/// Receives one kind of signal.
pub struct Signal(unix::Signal);

impl Signal {
    /// Installs a handler. From then on, the signal no longer ends the process.
    ///
    /// # Errors
    ///
    /// Fails if the system rejects the handler.
    pub fn listen(kind: SignalKind) -> io::Result<Self> {
        let kind = match kind {
            SignalKind::Interrupt => unix::SignalKind::interrupt(),
            SignalKind::Terminate => unix::SignalKind::terminate(),
            SignalKind::Hangup => unix::SignalKind::hangup(),
        };
        unix::signal(kind).map(Self)
    }

    /// Waits for the next signal.
    pub async fn recv(&mut self) {
        self.0.recv().await;
    }
}
