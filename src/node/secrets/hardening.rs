//! Keeps key material out of swap and core dumps, as far as the platform allows.

use keswick_base::os::system;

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
    system::disable_core_dumps();
    system::forbid_tracing();
    system::disable_huge_pages();
    system::raise_open_files_limit();
    EnabledProtections {
        memory_locked: lock_memory && system::lock_memory(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swappable_memory_causes_a_warning() {
        for (memory_locked, has_swap, expects_warning) in [
            (false, true, true),
            (true, true, false),
            (false, false, false),
        ] {
            let hardening = EnabledProtections { memory_locked };
            let warning = hardening.warning_with(has_swap);
            assert_eq!(
                warning.is_some(),
                expects_warning,
                "{memory_locked} {has_swap}"
            );
        }
    }
}
