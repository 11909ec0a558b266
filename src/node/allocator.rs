//! Adjusts the allocator, mimalloc, to a small memory limit (`docs/adr/0005-allocator.md`).

#![expect(unsafe_code, reason = "mimalloc has no safe function for its options")]

use keswick_base::memory;
use libmimalloc_sys::{_mi_option_last, mi_option_set, mi_option_t};

/// Number of `mi_option_disallow_arena_alloc` in `mimalloc.h`, for which the crate has no constant.
const DISALLOW_ARENAS: mi_option_t = 26;
const _: () = assert!(_mi_option_last == 47, "check the number in 'mimalloc.h'");

/// Makes the allocator unmap freed memory at once, if memory is scarce.
///
/// Otherwise it keeps freed memory for a second, or for ever if the memory is locked. That can be
/// more than a small node has in use.
pub(crate) fn adjust_to_memory_limit() {
    if memory::is_scarce() {
        // SAFETY: The call stores an integer that mimalloc reads whenever it needs a new page. It
        // records with each page where that came from, so either value is valid at any time.
        unsafe { mi_option_set(DISALLOW_ARENAS, 1) };
    }
}
