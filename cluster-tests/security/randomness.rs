//! Tests that key pairs and TLS secrets need new random numbers from the kernel. Otherwise they would repeat after each
//! restore of a virtual machine's memory. Both protections rely on the internals of AWS-LC (decision 42).

use std::collections::BTreeSet;
use std::process::Child;

use crate::harness::cluster::{Cluster, Node};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Number of bytes with which AWS-LC seeds its generator.
const SEED_BYTES: usize = 48;

/// Records the calls of `getrandom` in a running node.
struct Trace<'a> {
    node: &'a Node,
    strace: Child,
}

impl<'a> Trace<'a> {
    fn start(node: &'a Node, pid: u32) -> Self {
        let arguments = [
            "-f",
            "-etrace=getrandom",
            "-eraw=getrandom",
            "-otrace",
            "-p",
            &pid.to_string(),
        ];
        let messages = std::fs::File::create(node.run.path("strace.err")).expect("a file");
        let strace = node
            .run
            .program("strace", &arguments)
            .stderr(messages)
            .spawn()
            .expect("strace");
        let trace = Self { node, strace };

        wait_for("strace", WAIT_TIMEOUT, || {
            node.run
                .read("strace.err")
                .contains("attached")
                .then_some(())
        });
        trace
    }

    /// Returns the ID of the thread for each seed so far.
    fn seeds(&self) -> Vec<String> {
        let size = format!(", {SEED_BYTES:#x}, ");
        let text = self.node.run.read("trace");
        text.lines()
            .filter(|line| line.contains(&size))
            .filter_map(|line| line.split(' ').next().map(str::to_owned))
            .collect()
    }

    fn seeded_threads(&self) -> usize {
        self.seeds().into_iter().collect::<BTreeSet<_>>().len()
    }
}

impl Drop for Trace<'_> {
    fn drop(&mut self) {
        // Ignore the errors: strace has already ended.
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace, and root to trace a server"]
async fn each_handshake_and_each_signing_key_gets_a_new_seed() {
    let mut cluster = Cluster::start(1).await;
    let pid = cluster.nodes[0].server().pid();
    let node = &cluster.nodes[0];
    let trace = Trace::start(node, pid);

    // Without the protection, each worker thread would take only one seed.
    for _ in 0..100 {
        let before = trace.seeds().len();
        node.dial().get("/version").await.expect("a response");
        assert!(
            trace.seeds().len() > before,
            "a handshake has taken no seed"
        );
    }

    // A new thread gets a seed in every build, also in one without the settings in `.cargo/config.toml`.
    for key_type in ["ecdsa-p256", "ed25519", "rsa-2048", "mldsa-44"] {
        let before = trace.seeded_threads();
        node.kes_ok(&format!("key create --type {key_type} {key_type}"));
        node.kes_ok(&format!("key rotate {key_type}"));
        assert!(trace.seeded_threads() >= before + 2, "{key_type}");
    }
}
