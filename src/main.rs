//! The `kes` program.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// mimalloc keeps memory usage flat under load, see `src/docs/adr/0005-allocator.md`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    keswick::run()
}
