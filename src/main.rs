//! The `kes` program. `src/README.md` has the map of its crates.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// mimalloc keeps memory usage flat under load, see `src/docs/adr/0005-allocator.md`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    keswick_cli::run()
}
