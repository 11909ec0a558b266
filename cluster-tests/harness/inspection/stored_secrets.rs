//! Searches the files of a node for root keys and encrypted key records.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::harness::cluster::Node;
use crate::harness::inspection::files::{contains_bytes, files_below};
use crate::harness::server::TestDirectory;

/// Finds the log entries of the key `name` in `content`. Returns a 32-byte sample of each record that is encrypted with
/// the first root key.
pub(crate) fn encrypted_record_samples(content: &[u8], name: &str) -> Vec<[u8; 32]> {
    // Header of an encrypted record: the format and the root key epoch.
    const SEALED: [u8; 5] = [1, 0, 0, 0, 1];
    // IDs and length fields lie between the name and the record.
    const DISTANCE_MAX: usize = 48;

    let mut found = Vec::new();
    for (at, part) in content.windows(name.len()).enumerate() {
        if part != name.as_bytes() {
            continue;
        }

        let rest = &content[at + name.len()..];
        let near = &rest[..rest.len().min(DISTANCE_MAX)];
        let start = near
            .windows(SEALED.len())
            .position(|part| part == SEALED)
            .and_then(|start| rest.get(start + SEALED.len()..));
        let Some(random) = start.and_then(|start| start.first_chunk::<32>()) else {
            continue;
        };
        // Skip false matches: ciphertext has mostly distinct bytes, and doesn't contain the node's name as a log
        // position does.
        if BTreeSet::from(*random).len() > 20 && !contains_bytes(random, b"node1") {
            found.push(*random);
        }
    }

    found
}

/// Returns the files in the data directory that contain any of `parts`.
pub(crate) fn files_with(run: &TestDirectory, parts: &[[u8; 32]]) -> Vec<String> {
    files_below(&run.path("data"))
        .into_iter()
        .filter(|(_, content)| parts.iter().any(|part| contains_bytes(content, part)))
        .map(|(name, _)| name)
        .collect()
}

/// Returns whether `content` contains the root key `key`, as text or as raw bytes.
pub(crate) fn contains_root_key(content: &[u8], key: &str) -> bool {
    let text = key.trim().trim_start_matches("kes:root:v1:");
    let raw = URL_SAFE_NO_PAD.decode(text).expect("a root key");
    contains_bytes(content, text.as_bytes()) || contains_bytes(content, &raw[..16])
}

/// Returns whether any file of `node`, inside or outside its data directory, contains the root key `key`.
pub(crate) fn has_root_key(node: &Node, key: &str) -> bool {
    files_below(node.run.dir())
        .into_iter()
        .any(|(_, content)| contains_root_key(&content, key))
}
