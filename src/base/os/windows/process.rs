//! This process and its machine on Windows, which has no limits or protections that we could set.
//!
//! The functions of the same names in `unix/process.rs` and `linux.rs` describe the purpose of
//! each. Most are stubs here, which do nothing or report that a value is unknown.

use std::io;
use std::net::SocketAddr;

use socket2::Socket;
use tokio::signal::windows::{self, CtrlBreak, CtrlC, CtrlClose, CtrlShutdown};
use winapi_util::sysinfo::{ComputerNameKind, get_computer_name};

pub use super::calls::time_since_boot;
use crate::os::process_stats::ProcessStats;
use crate::os::signals::SignalKind;

/// Size of the main thread's stack on Linux. Windows gives it only 1 or 2 MiB.
const MAIN_STACK_BYTES: usize = 8 << 20;

pub fn with_main_stack<T: Send>(main: fn() -> T) -> T {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().stack_size(MAIN_STACK_BYTES);
        match builder.name("main".to_owned()).spawn_scoped(scope, main) {
            Ok(thread) => thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => main(),
        }
    })
}

pub struct Signal(Events);

enum Events {
    Interrupt(CtrlC),
    Terminate(CtrlBreak, CtrlClose, CtrlShutdown),
    None,
}

impl Signal {
    pub fn listen(kind: SignalKind) -> io::Result<Self> {
        Ok(Self(match kind {
            SignalKind::Interrupt => Events::Interrupt(windows::ctrl_c()?),
            SignalKind::Terminate => Events::Terminate(
                windows::ctrl_break()?,
                windows::ctrl_close()?,
                windows::ctrl_shutdown()?,
            ),
            SignalKind::Hangup => Events::None,
        }))
    }

    pub async fn recv(&mut self) {
        match &mut self.0 {
            Events::Interrupt(key) => key.recv().await,
            Events::Terminate(key, close, shutdown) => tokio::select! {
                event = key.recv() => event,
                event = close.recv() => event,
                event = shutdown.recv() => event,
            },
            Events::None => std::future::pending().await,
        };
    }
}

pub fn kernel_host_name() -> Option<String> {
    let name = get_computer_name(ComputerNameKind::PhysicalDnsHostname).ok()?;
    name.into_string().ok()
}

pub fn processors() -> Option<usize> {
    std::thread::available_parallelism().ok().map(usize::from)
}

pub fn user_and_group() -> String {
    "USER".to_owned()
}

pub fn allow_missing_address(_socket: &Socket, _address: SocketAddr) -> io::Result<bool> {
    Ok(false)
}

pub fn survive_file_size_limit() -> io::Result<()> {
    Ok(())
}

pub fn has_swap() -> bool {
    true
}

pub fn lock_memory() -> bool {
    false
}

/// Does nothing, because the shells of Windows get Ctrl-C themselves.
pub fn end_as_interrupted() {}

pub fn may_ignore_hangup() -> bool {
    true
}

pub fn kill_children_of_thread() -> bool {
    false
}

pub fn boot_id() -> Option<String> {
    None
}

pub fn process_stats() -> Option<ProcessStats> {
    None
}

pub fn memory_limit() -> Option<u64> {
    None
}

pub fn thread_limit() -> Option<u64> {
    None
}

pub fn open_files_limit() -> Option<u64> {
    None
}

pub fn address_space_limit() -> Option<u64> {
    None
}

pub fn raise_open_files_limit() {}

pub fn disable_core_dumps() {}

pub fn forbid_tracing() {}

pub fn disable_huge_pages() {}

pub fn lower_thread_priority() {}
