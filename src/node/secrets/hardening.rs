//! Keeps key material out of swap and core dumps, as far as the platform allows.

use keswick_base::os::system;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The protections that the platform allowed the process to enable.
#[derive(Clone, Copy, Debug)]
pub struct EnabledProtections {
    /// Whether memory is locked, so that it is never written to swap.
    pub memory_locked: bool,
}

impl EnabledProtections {
    /// Returns a warning if keys may be written to swap.
    pub fn warning(self) -> Option<String> {
        self.warning_with(system::has_swap())
    }

    /// Returns a warning if memory is not locked and the machine has swap.
    fn warning_with(self, has_swap: bool) -> Option<String> {
        (!self.memory_locked && has_swap).then(|| {
            format!(
                "memory is not locked, so keys may be written to swap; {}",
                system::SWAP_REMEDY
            )
        })
    }
}

/// Enables all process protections that the platform allows. Memory is only locked if `lock_memory`
/// is set. Development servers don't set it.
pub fn harden(lock_memory: bool) -> EnabledProtections {
    let no_core = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    // Disable core dumps. Ignore the error: a sandbox may forbid this call.
    let _ = setrlimit(Resource::Core, no_core);
    system::forbid_tracing();
    system::disable_huge_pages();
    raise_open_files();
    EnabledProtections {
        memory_locked: lock_memory && system::lock_memory(),
    }
}

/// Raises the limit on open files to the maximum, because every connection needs a file descriptor.
fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let current = system::open_files_max(limit);
    // Ignore the error: if the limit can't be raised, the old one stays.
    let _ = setrlimit(Resource::Nofile, Rlimit { current, ..limit });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swappable_memory_causes_a_warning() {
        for (memory_locked, has_swap, is_warned) in [
            (false, true, true),
            (true, true, false),
            (false, false, false),
        ] {
            let hardening = EnabledProtections { memory_locked };
            let warning = hardening.warning_with(has_swap);
            assert_eq!(warning.is_some(), is_warned, "{memory_locked} {has_swap}");
        }
    }
}
