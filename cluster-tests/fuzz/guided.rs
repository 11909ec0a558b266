//! Runs the fuzz target `KES_FUZZ_TARGET` with libFuzzer, after writing its seeds to the directory
//! `KES_FUZZ_CORPUS`. `guided.sh` builds and starts this program.

#![no_main]
#![expect(unsafe_code, reason = "libFuzzer has `main`, and calls C functions")]
#![expect(clippy::expect_used, reason = "this is test code")]

mod targets;

use std::ffi::{c_int, c_void};
use std::sync::LazyLock;

use self::targets::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("KES_FUZZ_TARGET").expect("KES_FUZZ_TARGET");
    TARGETS
        .iter()
        .find(|target| target.name == name)
        .expect("a known target")
});

/// Writes the seeds before libFuzzer reads the corpus.
#[unsafe(export_name = "LLVMFuzzerInitialize")]
extern "C" fn write_seeds(_count: *mut c_int, _arguments: *mut c_void) -> c_int {
    let corpus = std::env::var("KES_FUZZ_CORPUS").expect("KES_FUZZ_CORPUS");
    for (number, seed) in (TARGET.seeds)().iter().enumerate() {
        std::fs::write(format!("{corpus}/seed-{number}"), seed).expect("a writable corpus");
    }
    0
}

/// Checks one input. A panic aborts the process, and libFuzzer then saves the input.
#[unsafe(export_name = "LLVMFuzzerTestOneInput")]
unsafe extern "C" fn check(bytes: *const u8, length: usize) -> c_int {
    // SAFETY: libFuzzer passes an allocation of `length` bytes, which outlives this call.
    (TARGET.check)(unsafe { std::slice::from_raw_parts(bytes, length) });
    0
}
