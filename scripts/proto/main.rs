//! Generates the Rust code in `proto/generated` from the `.proto` files.

mod digest;

use std::error::Error;
use std::path::Path;

/// Definitions of the values in keystores.
const STORED: &[&str] = &["proto/kes/stored/v1/key.proto"];

/// Definitions of the RPCs between cluster nodes.
const CLUSTER: &[&str] = &[
    "proto/kes/cluster/v1/raft.proto",
    "proto/kes/cluster/v1/control.proto",
    "proto/kes/cluster/v1/key_shares.proto",
];

/// Definitions of the RPCs that a Kubernetes API server calls.
const KUBERNETES: &[&str] = &["proto/kubernetes/kms/v2/api.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::env::set_current_dir(&root)?;
    let out = Path::new(digest::GENERATED);
    prost_build::Config::new()
        .out_dir(out)
        .skip_debug(["."]) // the messages hold key material
        .compile_fds(protox::compile(STORED, ["proto"])?)?;
    for services in [CLUSTER, KUBERNETES] {
        tonic_prost_build::configure()
            .out_dir(out)
            .bytes(".") // chunks and commands are shared, not copied
            .skip_debug(["."]) // the messages hold key material, and commands would fill a log
            .compile_fds(protox::compile(services, ["proto"])?)?;
    }
    std::fs::write(digest::FILE, digest::of_files(Path::new("."))?)?;
    Ok(())
}
