//! The `kes` program. `src/README.md` has the map of its crates.

use std::process::ExitCode;

use keswick_node::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    keswick_cli::run()
}
