//! Changes single bytes in the data directory of a stopped single node, which has the only copy of its keys.

use std::path::Path;

use serde_json::Value;

use crate::durability::disk::create_on;
use crate::harness::clients::keys::hmac;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::inspection::files::files_below;
use crate::harness::machine::volume::DiskCopy;
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::{fault_seed, number_from_env};

/// Number of keys. A debug build makes a Raft snapshot after 500 log entries.
const KEYS: usize = 520;

/// Changes one byte below `data`, and returns a description of the place. Half of the time all bytes are equally
/// likely, otherwise all files.
fn change_random_byte(data: &Path, rng: &mut Rng) -> String {
    let mut files = files_below(data);
    files.retain(|(_, content)| !content.is_empty());
    files.sort();
    let mut place = rng.below(files.iter().map(|(_, content)| content.len()).sum());
    let by_size = files.iter().position(|(_, content)| {
        let is_here = place < content.len();
        place = place.saturating_sub(content.len());
        is_here
    });
    let index = by_size.filter(|_| rng.chance(50));
    let (path, mut content) = files.swap_remove(index.unwrap_or_else(|| rng.below(files.len())));
    let at = rng.below(content.len());
    content[at] ^= u8::try_from(rng.within(1..256)).expect("a byte");
    std::fs::write(&path, content).expect("a writable file");
    format!("byte {at} of {path}")
}

/// Saves the data of the stopped `node`, and returns the report of `kes cluster recover`.
fn save(node: &Node) -> Value {
    let command = "cluster recover --config server.yml --save saved.snapshot";
    let saved = node.kes(&command.split(' ').collect::<Vec<_>>());
    assert!(saved.status.success(), "{saved:?}");
    std::fs::remove_file(node.run.path("saved.snapshot")).expect("a snapshot file");
    serde_json::from_slice(&saved.stdout).expect("JSON")
}

async fn values(node: &Node) -> Vec<(u16, Value)> {
    let mut values = Vec::new();
    for number in [0, KEYS / 2, KEYS - 1] {
        values.push(hmac(node, &format!("key-{number}")).await);
    }
    values
}

async fn assert_serves(node: &Node, before: &[(u16, Value)]) {
    node.until_ready().await;
    assert_eq!(node.status().await.expect("a status")["keys"], KEYS);
    assert_eq!(values(node).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_loses_no_key_to_a_changed_byte() {
    let seed = fault_seed();
    let mut rng = Rng::new(seed);
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    let node = &mut cluster.nodes[0];
    node.start();
    node.until_ready().await;
    create_on(node, (0..KEYS).map(|number| format!("key-{number}"))).await;
    let before = values(node).await;
    node.stop();
    let data = node.run.path("data");
    let intact = DiskCopy::of(&data);

    for _ in 0..number_from_env("KES_CORRUPTION_ROUNDS").unwrap_or(2) {
        let place = change_random_byte(&data, &mut rng);
        eprintln!("KES_FAULT_SEED={seed}: changed {place}");
        match node.try_start() {
            Ok(()) => {
                assert_serves(node, &before).await;
                let is_rebuilt = node.server().stderr().contains("has rebuilt the database");
                eprintln!("started; rebuilt: {is_rebuilt}");
                // Don't check the output for panics: sled panics on some corrupted files, and the node catches that.
                node.server().kill();
            }
            Err(message) => {
                eprintln!("refused: {message}");
                assert!(message.contains("--save FILE"));
                assert_eq!(save(node)["keys"], KEYS);
            }
        }
        intact.restore_over(&data);
    }

    // Without the end of the second copy of its log, the node can't prove that it has everything.
    std::fs::write(data.join("db/db"), []).expect("a writable file");
    let (path, content) = files_below(&data.join("db"))
        .into_iter()
        .filter(|(path, _)| path.contains("/mirror-"))
        .max()
        .expect("a log mirror");
    std::fs::write(path, &content[..content.len() - 1]).expect("a writable file");
    let message = node.try_start().expect_err("a refusal");
    assert!(message.contains("may be missing"), "{message}");
    let report = save(node);
    assert_eq!(report["keys"], KEYS);
    assert!(report["damage"][0].is_string(), "{report}");
    let alone = node.kes(&["cluster", "recover", "--config", "server.yml", "--alone"]);
    assert!(alone.status.success(), "{alone:?}");
    node.start();
    assert_serves(node, &before).await;
}
