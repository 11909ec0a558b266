//! Keeps key material out of swap and core dumps, as far as the platform allows.

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit,
};

/// The protections that the platform allowed the process to enable.
#[derive(Clone, Copy, Debug)]
pub struct EnabledProtections {
    /// Whether memory is locked, so that it is never written to swap.
    pub memory_locked: bool,
    /// Maximum number of open files, or `None` if unlimited.
    pub open_files: Option<u64>,
}

impl EnabledProtections {
    /// Returns a warning if keys may be written to swap.
    pub fn warning(self) -> Option<String> {
        self.warning_with(&std::fs::read_to_string("/proc/swaps").unwrap_or_default())
    }

    /// Returns a warning if memory is not locked and `swaps`, the content of `/proc/swaps`, lists a swap area.
    fn warning_with(self, swaps: &str) -> Option<String> {
        // The first line is a heading.
        let may_be_swapped = !self.memory_locked && swaps.lines().nth(1).is_some();
        may_be_swapped.then(|| {
            "memory is not locked, so keys may be written to swap; allow locking with 'LimitMEMLOCK=infinity' \
             (systemd) or '--ulimit memlock=-1' (Docker), or disable swap"
                .to_owned()
        })
    }
}

/// Enables all process protections that the platform allows. Memory is only locked if `lock_memory` is set. Development
/// servers don't set it.
pub fn harden(lock_memory: bool) -> EnabledProtections {
    let no_core = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    // Disable core dumps, and tracing by other processes of the same user. Ignore the errors: a sandbox may forbid
    // these calls.
    let _ = setrlimit(Resource::Core, no_core);
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    let open_files = raise_open_files();
    EnabledProtections {
        memory_locked: lock_memory && lock_all(),
        open_files,
    }
}

/// Locks all memory, but only if the memlock limit doesn't apply to this process. Under a limit, a later allocation
/// would fail and abort the process.
///
/// Being root or having `CAP_IPC_LOCK` proves nothing, because the limit still applies in a user namespace. A finite
/// limit is therefore briefly set to zero, so that locking succeeds only if the process is exempt.
fn lock_all() -> bool {
    let unlimited = Rlimit {
        current: None,
        maximum: None,
    };
    // Ignore the error: if the limit can't be raised, the old one stays.
    let _ = setrlimit(Resource::Memlock, unlimited);
    let limit = getrlimit(Resource::Memlock);
    let nothing = Rlimit {
        current: Some(0),
        ..limit
    };
    if limit.current.is_some() && setrlimit(Resource::Memlock, nothing).is_err() {
        return false;
    }
    // ONFAULT locks pages when they are first used, rather than all memory reserved for thread stacks.
    let all = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    let is_locked = mlockall(all).is_ok();
    let _ = setrlimit(Resource::Memlock, limit);
    is_locked
}

/// Raises the limit on open files to the maximum, because every connection needs a file descriptor. Returns the
/// resulting limit, or `None` if unlimited.
fn raise_open_files() -> Option<u64> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // Ignore the error: if the limit can't be raised, the old one stays.
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    getrlimit(Resource::Nofile).current
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swappable_memory_causes_a_warning() {
        const NONE: &str = "Filename\tType\tSize\tUsed\tPriority\n";
        let one = format!("{NONE}/dev/vda2\tpartition\t1048572\t0\t-2\n");
        for (memory_locked, swaps, is_warned) in [
            (false, &*one, true),
            (true, &*one, false),
            (false, NONE, false),
            (false, "", false),
        ] {
            let hardening = EnabledProtections {
                memory_locked,
                open_files: None,
            };
            let warning = hardening.warning_with(swaps);
            assert_eq!(warning.is_some(), is_warned, "{memory_locked} {swaps}");
        }
    }
}
