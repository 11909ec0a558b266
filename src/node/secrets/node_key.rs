//! Lets a restarted node fetch its root keys from other members instead of waiting for
//! [key shares](keswick_crypto::at_rest::KeyShare).
//!
//! A [`KeyShareCollector`] gathers the shares and the root keys that the node is waiting for.
//!
//! The first line of the file `node.key` in the data directory is the node's own key pair. Each
//! further line describes a root key that the node has had: its ID, a possession proof that ties
//! the node's public key to that root key, and the secret that encrypts its key shares between
//! nodes. A member that has the root key verifies the proof, and responds with the root key,
//! encrypted to that public key.

use std::collections::BTreeMap;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::StreamExt as _;
use keswick_base::limits::UNSEAL_PAUSE_MIN;
use keswick_base::tasks::backoff::next_pause;
use keswick_cluster::KeyShareCollector;
use keswick_crypto::at_rest::node_key::{NodeKey, NodeKeyError, encrypt_for, possession_proof};
use keswick_crypto::at_rest::{Keyring, RootKeyId, ShareTransportKey};
use keswick_raft::{KeyShareRequestHandler, RootKeyRequest, SealedNodePeerClient};
use keswick_storage::{DirError, NodeId, replace_file};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use zeroize::Zeroizing;

const FILE: &str = "node.key";

/// Maximum pause between two rounds of requests to the other members.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Minimum interval between log messages about a member's repeated requests for key shares.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The file `node.key` can't be written.
#[derive(thiserror::Error, Debug)]
pub(crate) enum NodeKeyWriteError {
    #[error(transparent)]
    Key(#[from] NodeKeyError),
    #[error(transparent)]
    File(#[from] DirError),
}

/// Content of the file `node.key`.
pub(crate) struct NodeKeyFile {
    key: NodeKey,
    root_keys: Vec<RootKeyEntry>,
}

/// A `node.key` entry for a root key that this node has held.
struct RootKeyEntry {
    id: RootKeyId,
    /// Proof that ties the node's key to this root key.
    possession_proof: Vec<u8>,
    /// Secret that encrypts key shares between nodes. `None` in files written by older builds.
    transport_key: Option<ShareTransportKey>,
}

fn path(data: &Path) -> PathBuf {
    data.join(FILE)
}

/// Writes the `node.key` file to the data directory. It lets the node fetch the root keys in
/// `keyring` from other members after a restart. Performs blocking I/O.
///
/// # Errors
///
/// [`NodeKeyWriteError`] if the file can't be written.
pub(crate) fn write_file(
    data: &Path,
    node: NodeId,
    keyring: &Keyring,
) -> Result<(), NodeKeyWriteError> {
    let key = match read(data) {
        Some(key_file) => key_file.key,
        None => NodeKey::generate()?,
    };

    // Reserve the capacity up front, because reallocating would leave copies of the secrets in
    // memory.
    let mut text = Zeroizing::new(String::with_capacity(256 + keyring.keys().len() * 256));
    text.push_str(key.to_text().expose());
    text.push('\n');

    for root_key in keyring.keys() {
        let proof = possession_proof(root_key, node, key.public());
        let proof = URL_SAFE_NO_PAD.encode(proof.as_slice());
        text.push_str(&format!("{} {proof} ", root_key.id()));
        URL_SAFE_NO_PAD.encode_string(
            ShareTransportKey::from_root_key(root_key).expose(),
            &mut text,
        );
        text.push('\n');
    }

    Ok(replace_file(&path(data), text.as_bytes())?)
}

/// Removes the file written by [`write_file`], so that the disk alone can't be used to obtain a
/// root key. Blocks.
pub(crate) fn remove_file(data: &Path) {
    let path = path(data);
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "failed to remove {}", path.display());
    }
}

/// Reads `node.key` from the data directory. Returns `None` if the file is missing or invalid.
pub(crate) fn read(data: &Path) -> Option<NodeKeyFile> {
    let text = Zeroizing::new(std::fs::read_to_string(path(data)).ok()?);
    let mut lines = text.lines();
    let key = NodeKey::parse(lines.next()?).ok()?;

    let root_keys = lines.filter_map(|line| {
        let mut words = line.split(' ');
        let id = u64::from_str_radix(words.next()?, 16).ok()?;
        let proof = URL_SAFE_NO_PAD.decode(words.next()?).ok()?;
        let transport_key = words
            .next()
            .and_then(|word| URL_SAFE_NO_PAD.decode(word).ok());
        Some(RootKeyEntry {
            id: RootKeyId(id.to_be_bytes()),
            possession_proof: proof,
            transport_key: transport_key
                .and_then(|bytes| ShareTransportKey::from_slice(&Zeroizing::new(bytes))),
        })
    });

    Some(NodeKeyFile {
        key,
        root_keys: root_keys.collect(),
    })
}

/// Asks the other members for missing root keys or their key shares. Meanwhile, serves the key
/// shares entered on this node to members that connect to `listener`. Never returns.
pub(crate) async fn request_root_keys(
    key_file: NodeKeyFile,
    node: NodeId,
    peers: &SealedNodePeerClient,
    collector: &KeyShareCollector,
    listener: TcpListener,
) -> ! {
    let transport_keys: Vec<_> = key_file
        .root_keys
        .iter()
        .filter_map(|entry| Some((entry.id, entry.transport_key.clone()?)))
        .collect();
    let transport_key_of = move |id| {
        let (_, transport_key) = transport_keys.iter().find(|(key_id, _)| *key_id == id)?;
        Some(transport_key.clone())
    };
    let share_handler = key_share_handler(collector.clone(), transport_key_of);

    tokio::select! {
        never = peers.serve_key_shares(listener, share_handler) => never,
        never = poll_members_for_root_keys(&key_file, node, peers, collector) => never,
    }
}

/// Returns a handler that sends locally entered key shares to
/// [sealed](keswick_base::phase::Phase::Sealed) members. `transport_key_of` looks up the secret
/// that encrypts a root key's shares in transit.
pub(crate) fn key_share_handler(
    collector: KeyShareCollector,
    transport_key_of: impl Fn(RootKeyId) -> Option<ShareTransportKey> + Send + Sync + 'static,
) -> KeyShareRequestHandler {
    // Members ask repeatedly. Log a request only if the member has not asked for a while, or if the
    // number of shares has changed.
    let last_requests = Mutex::new(BTreeMap::new());
    Arc::new(move |member, id| {
        let shares = collector.shares(id);
        let encrypted_shares = transport_key_of(id)?.seal(&shares)?;

        let name = &member.name;
        let address = &member.cluster_address;
        let count = shares.len();
        let mut last_requests = last_requests.lock();
        let last = last_requests.insert((name.clone(), id, count), Instant::now());
        if last.is_none_or(|last| last.elapsed() >= LOG_REPEAT_INTERVAL) {
            tracing::info!("gave {count} shares of root key {id} to member '{name}' ({address})");
        }

        Some(encrypted_shares)
    })
}

/// Requests each root key that `collector` is waiting for, and its key shares, from the other
/// members. Passes what arrives to `collector`. Repeats with growing pauses, and never returns.
async fn poll_members_for_root_keys(
    key_file: &NodeKeyFile,
    node: NodeId,
    peers: &SealedNodePeerClient,
    collector: &KeyShareCollector,
) -> ! {
    let mut pause = UNSEAL_PAUSE_MIN;
    loop {
        let mut received = Vec::new();
        for id in collector.missing() {
            let Some(entry) = key_file.root_keys.iter().find(|entry| entry.id == id) else {
                continue;
            };
            collect_shares(entry, peers, collector).await;

            let request = RootKeyRequest {
                root_key: id,
                public: key_file.key.public().to_vec(),
                possession_proof: entry.possession_proof.clone(),
            };
            let received_keys = peers
                .fetch_root_key(&request)
                .filter_map(|(name, response)| {
                    let key = key_file.key.open(node, id, &response);
                    ready(key.map(|key| (name, key)))
                });
            if let Some((name, key)) = pin!(received_keys).next().await {
                tracing::info!("received root key {id} from member '{name}'");
                received.push(key);
            }
        }

        // Deliver the root keys only after all have been requested. The node's startup continues as
        // soon as one key is delivered, and then expects the others to be available too.
        for key in &received {
            collector.mark_available(key);
        }

        tokio::time::sleep(pause).await;
        pause = next_pause(pause, PAUSE_MAX);
    }
}

/// Fetches the key shares that were entered on other members, and enters them on this node.
async fn collect_shares(
    entry: &RootKeyEntry,
    peers: &SealedNodePeerClient,
    collector: &KeyShareCollector,
) {
    let id = entry.id;
    let Some(transport_key) = &entry.transport_key else {
        return;
    };

    let mut responses = pin!(peers.fetch_key_shares(id));
    while let Some((name, response)) = responses.next().await {
        for share in transport_key.open(&response) {
            let number = share.number();
            // Ignore a rejected share: the other member may have a different set of shares
            // configured.
            if let Ok(progress) = collector.add_share(share)
                && !progress.is_repeated
            {
                tracing::info!(
                    "received share {number} of root key {id} from member '{name}': {} of {}",
                    progress.shares,
                    progress.required
                );
            }
        }
    }
}

/// Handles another member's request for a root key. Returns the key encrypted for that member, or
/// `None` if the key is unknown or the request is invalid.
pub(crate) fn handle_root_key_request(
    keyring: &Keyring,
    node: NodeId,
    request: &RootKeyRequest,
) -> Option<Vec<u8>> {
    let key = keyring.get(request.root_key)?;
    // Treat a malformed public key like a failed proof.
    encrypt_for(key, node, &request.public, &request.possession_proof).ok()?
}

#[cfg(test)]
mod tests {
    use keswick_crypto::at_rest::RootKey;

    use super::*;

    #[test]
    fn a_node_keeps_its_key_and_the_proofs_of_its_root_keys() {
        let data = tempfile::tempdir().expect("a directory");
        assert!(read(data.path()).is_none());
        let keyring = || Keyring::new(vec![RootKey::generate().expect("a root key")]);
        let (first, second) = (keyring().expect("a keyring"), keyring().expect("a keyring"));

        write_file(data.path(), 7, &first).expect("written");
        let before = read(data.path()).expect("a key");
        write_file(data.path(), 7, &second).expect("written");
        let key_file = read(data.path()).expect("a key");
        assert_eq!(key_file.key.public(), before.key.public());

        let root_key = second.preferred();
        let expected = possession_proof(root_key, 7, key_file.key.public()).to_vec();
        let [entry] = &key_file.root_keys[..] else {
            panic!("{} root keys", key_file.root_keys.len());
        };
        assert_eq!(
            (entry.id, &entry.possession_proof),
            (root_key.id(), &expected)
        );
        let transport_key = entry.transport_key.as_ref().expect("a secret");
        assert_eq!(
            transport_key.expose(),
            ShareTransportKey::from_root_key(root_key).expose()
        );

        let text = std::fs::read_to_string(path(data.path())).expect("a file");
        assert!(!text.contains("kes:root"), "{text}");

        remove_file(data.path());
        remove_file(data.path());
        assert!(read(data.path()).is_none());
    }
}
