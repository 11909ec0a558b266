//! Replaces the functions of the C library through which random numbers, the time of day and fsyncs would reach a run.
//!
//! The linker prefers these functions to those of the C library. This also seeds the hash maps and the scheduler of
//! tokio, and the product needs no switch that could make its keys predictable. In threads that haven't called
//! [`simulate`], the functions use the kernel.

#![expect(
    unsafe_code,
    reason = "only a function with the unmangled name can replace that of the C library"
)]

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_uint};
use std::fs::File;
use std::io::Read as _;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::time::{ClockId, Timespec};

use super::disk;
use crate::harness::random::rng::Rng;

const CLOCK_REALTIME: c_int = 0;

thread_local! {
    /// Source of all random numbers. `None` in threads that don't simulate.
    static RANDOM: RefCell<Option<Rng>> = const { RefCell::new(None) };
    /// Simulated time since 1970. `None` in threads that don't simulate.
    static TIME_OF_DAY: Cell<Option<Duration>> = const { Cell::new(None) };
}

unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
    safe fn _exit(code: c_int) -> !;
}

/// Makes the functions simulate on the calling thread, which must not have created a hash map yet.
pub(crate) fn simulate(random: Rng) {
    RANDOM.set(Some(random));
    set_time_of_day(Duration::ZERO);
}

/// Sets the time since 1970 that the system clock reports.
pub(super) fn set_time_of_day(time: Duration) {
    TIME_OF_DAY.set(Some(time));
}

/// Exits the process without running the destructors of thread-local variables.
pub(crate) fn exit_at_once() -> ! {
    _exit(0)
}

/// Sets `errno`, and returns the C library's result for a failure.
fn fail(error: Errno) -> c_int {
    // SAFETY: The C library returns a valid pointer to this thread's `errno`.
    unsafe { __errno_location().write(error.raw_os_error()) };
    -1
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: c_uint) -> isize {
    if length == 0 {
        return 0;
    }
    // SAFETY: The caller passes a writable buffer of `length` bytes, which is initialized before it is borrowed.
    let buffer = unsafe {
        buffer.write_bytes(0, length);
        std::slice::from_raw_parts_mut(buffer, length)
    };
    let filled = RANDOM.with_borrow_mut(|random| match random {
        Some(random) => {
            for chunk in buffer.chunks_mut(8) {
                chunk.copy_from_slice(&random.next().to_le_bytes()[..chunk.len()]);
            }
            Ok(())
        }
        None => File::open("/dev/urandom").and_then(|mut source| source.read_exact(buffer)),
    });
    filled.map_or_else(|_| fail(Errno::IO) as isize, |()| length.cast_signed())
}

/// Simulates the system clock. All other clocks read the monotonic clock of the machine, on which no run depends.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, result: *mut Timespec) -> c_int {
    let time = match (clock, TIME_OF_DAY.get()) {
        (CLOCK_REALTIME, Some(time)) => Timespec::try_from(time).unwrap_or_default(),
        (CLOCK_REALTIME, None) => rustix::time::clock_gettime(ClockId::Realtime),
        _ => rustix::time::clock_gettime(ClockId::Monotonic),
    };
    // SAFETY: The caller passes a valid pointer, and `Timespec` has the layout of `timespec` on 64-bit Linux.
    unsafe { result.write(time) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(file: c_int) -> c_int {
    // SAFETY: The caller keeps the descriptor open during the call.
    let file = unsafe { BorrowedFd::borrow_raw(file) };
    if TIME_OF_DAY.get().is_none() {
        return rustix::fs::fsync(file).map_or_else(fail, |()| 0);
    }
    disk::fsync(file);
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(file: c_int) -> c_int {
    // SAFETY: Both functions have the same contract.
    unsafe { fsync(file) }
}
