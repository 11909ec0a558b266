//! The allocator of the program: mimalloc, or that of glibc on a node with a small memory limit.
//! `docs/adr/0005-allocator.md` has the reasons.

#![expect(unsafe_code, reason = "an allocator can't be implemented without it")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, Ordering};

use mimalloc::MiMalloc;

/// Whether new allocations come from the system's allocator. It never becomes false again. A thread
/// that receives such an allocation also sees this value, so it needs no ordering of its own.
static USES_SYSTEM: AtomicBool = AtomicBool::new(false);

/// Allocates with mimalloc, until a node with a small memory limit switches to the system's
/// allocator.
pub struct Allocator;

/// Switches to the allocator of glibc if memory is scarce.
pub(crate) fn adjust_to_memory_limit() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if keswick_base::memory::is_scarce() {
        /// Size from which an allocation is mapped by itself, and unmapped when it is freed.
        const MAPPED_BYTES_MIN: i32 = 128 << 10;

        // SAFETY: The calls take no pointers, and only change settings under glibc's own lock. If
        // one fails, glibc keeps its default.
        unsafe {
            // With one arena, each thread can reuse what another has freed.
            libc::mallopt(libc::M_ARENA_MAX, 1);
            libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN);
        }
        USES_SYSTEM.store(true, Ordering::Relaxed);
    }
}

/// Returns whether the system's allocator owns the live allocation at `pointer`.
#[inline]
fn is_from_system(pointer: *mut u8) -> bool {
    // SAFETY: mimalloc only looks up the address in the map of its own pages.
    USES_SYSTEM.load(Ordering::Relaxed)
        && !unsafe { mimalloc::sys::mi_any_heap_contains(pointer.cast()) }
}

// SAFETY: Each method passes its arguments on unchanged, and an existing allocation always goes to
// the allocator that owns it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if USES_SYSTEM.load(Ordering::Relaxed) {
            unsafe { System.alloc(layout) }
        } else {
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if USES_SYSTEM.load(Ordering::Relaxed) {
            unsafe { System.alloc_zeroed(layout) }
        } else {
            unsafe { MiMalloc.alloc_zeroed(layout) }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        if is_from_system(pointer) {
            unsafe { System.dealloc(pointer, layout) }
        } else {
            unsafe { MiMalloc.dealloc(pointer, layout) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        if is_from_system(pointer) {
            unsafe { System.realloc(pointer, layout, new_size) }
        } else {
            unsafe { MiMalloc.realloc(pointer, layout, new_size) }
        }
    }
}
