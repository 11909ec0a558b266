//! Remembers every root key that the cluster has used.
//!
//! The replicated state only has the root keys that are still in use. Each node therefore keeps its
//! own list in the `used-root-keys` file in its data directory. The file holds the cluster ID,
//! followed by the root key IDs.
//!
//! Before a rotation, a node compares the new root key with the lists of all members. This keeps a
//! cluster from returning to a replaced root key by mistake, even through a node that joined after
//! the key was replaced.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keswick_base::limits::ROOT_KEY_CHECK_INTERVAL;
use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::RootKeyId;
use keswick_state_machine::State;
use keswick_storage::replace_file;
use parking_lot::Mutex;

use crate::root_keys::RootKeys;

/// Maximum number of used root keys that a node remembers.
const USED_ROOT_KEYS_MAX: usize = 100;

const FILE: &str = "used-root-keys";

/// The root keys that a member has loaded, and those that it knows the cluster has used.
#[derive(Clone, Debug)]
pub struct MemberRootKeys {
    /// Name of the member.
    pub name: String,
    /// Root keys that the member has loaded, in the order of its configuration. `None` if the
    /// member does not respond.
    pub loaded: Option<Vec<RootKeyId>>,
    /// Root keys that the cluster has used, as far as the member knows.
    pub used: Vec<RootKeyId>,
}

/// Persistent list of the root keys that this node has seen its cluster use.
pub(crate) struct UsedRootKeys {
    path: PathBuf,
    used: Published<UsedRootKeysFile>,
    /// Whether reading the file has failed, so that it must not be replaced. Locked while the file
    /// is written.
    is_unreadable: Mutex<bool>,
}

/// Content of the file `used-root-keys`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct UsedRootKeysFile {
    /// ID of the cluster that used the root keys; empty until the file is read. Restoring a
    /// snapshot file changes the cluster ID, which resets the list.
    cluster_id: String,
    /// IDs of the root keys, oldest first.
    ids: Vec<RootKeyId>,
}

impl UsedRootKeysFile {
    fn parse(text: &str) -> Self {
        let mut lines = text.lines();
        let cluster_id = lines.next().unwrap_or_default().to_owned();
        let ids = lines.filter_map(|line| u64::from_str_radix(line, 16).ok());
        Self {
            cluster_id,
            ids: ids.map(|id| RootKeyId(id.to_be_bytes())).collect(),
        }
    }

    fn to_text(&self) -> String {
        let ids = self.ids.iter().map(|id| format!("{id}\n"));
        format!("{}\n{}", self.cluster_id, ids.collect::<String>())
    }
}

/// Returns the root key that the node with this data `directory` has last recorded as active, or
/// `None` if that is unknown. The node may be running. Blocks.
pub fn last_active_root_key(directory: &Path) -> Option<RootKeyId> {
    UsedRootKeysFile::parse(&std::fs::read_to_string(directory.join(FILE)).ok()?)
        .ids
        .pop()
}

impl UsedRootKeys {
    /// Creates an empty list for the data directory `directory`. The file is read by the first call
    /// of [`Self::record_from_state`].
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            path: directory.join(FILE),
            used: Published::new(UsedRootKeysFile::default()),
            is_unreadable: Mutex::default(),
        }
    }

    pub(crate) fn ids(&self) -> Vec<RootKeyId> {
        self.used.load().ids.clone()
    }

    /// Adds the root keys of `state` to the list. The first call in a bootstrapped cluster reads
    /// the file, and every call that changes the list writes it. Blocks on that I/O.
    fn record_from_state(&self, state: &State) {
        let Some(cluster_id) = state.cluster_id() else {
            return;
        };

        let mut is_unreadable = self.is_unreadable.lock();
        let mut previous = UsedRootKeysFile::clone(&self.used.load());
        // An empty cluster ID means that the file has not been read yet.
        if previous.cluster_id.is_empty() {
            match std::fs::read(&self.path) {
                Ok(bytes) => previous = UsedRootKeysFile::parse(&String::from_utf8_lossy(&bytes)),
                // The file doesn't exist until the first root key is recorded.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    *is_unreadable = true;
                    tracing::warn!(
                        file = %self.path.display(),
                        "failed to read which root keys the cluster has used, so this node may not \
                         recognise a former one; make the file readable, and restart the node: \
                         {error}"
                    );
                }
            }
        }

        let mut used = previous.clone();
        // The list is new or belongs to another cluster, so start an empty one.
        if used.cluster_id != cluster_id.to_string() {
            used = UsedRootKeysFile {
                cluster_id: cluster_id.to_string(),
                ids: Vec::new(),
            };
        }

        // Move the root keys in use to the end, so that the last ID is that of the active one.
        for root in state.roots() {
            let id = RootKeyId(root.key_id);
            used.ids.retain(|other| *other != id);
            used.ids.push(id);
        }
        let surplus = used.ids.len().saturating_sub(USED_ROOT_KEYS_MAX);
        used.ids.drain(..surplus);

        // Write a changed list, but never over a file that couldn't be read: its IDs would be lost.
        let must_write = used != previous && !*is_unreadable;
        if must_write && let Err(error) = replace_file(&self.path, used.to_text().as_bytes()) {
            tracing::warn!(
                "failed to record which root keys the cluster has used, so this node may not \
                 recognise a former one after a restart: {error}"
            );
        }

        self.used.publish(used);
    }
}

impl RootKeys {
    /// Returns the root keys that the cluster uses or has used, as far as this node knows.
    pub fn used_root_keys(&self) -> Vec<RootKeyId> {
        self.used_root_keys.ids()
    }

    /// Records the cluster's current root keys, so that a later rotation can detect their reuse.
    pub async fn record_root_keys(self: &Arc<Self>) {
        let root_keys = Arc::clone(self);
        let record = move || {
            let used = &root_keys.used_root_keys;
            used.record_from_state(&root_keys.local.state());
            Ok(())
        };

        let jobs = self.local.storage.blocking();
        // Ignore the error: the runtime is shutting down.
        let _ = jobs.run("record the root keys", record).await;
    }

    /// Returns the root keys of all members, starting with this node.
    pub async fn root_keys_of_members(&self) -> Vec<MemberRootKeys> {
        let own = MemberRootKeys {
            name: self.local.settings().name.clone(),
            loaded: Some(self.loaded.load().to_vec()),
            used: self.used_root_keys.ids(),
        };

        let others = self
            .peers
            .query_members()
            .await
            .into_iter()
            .map(|(member, status)| {
                let (loaded, used) = status
                    .map(|status| (status.root_keys, status.used_root_keys))
                    .unzip();
                MemberRootKeys {
                    name: member.member.name,
                    loaded,
                    used: used.unwrap_or_default(),
                }
            });

        std::iter::once(own).chain(others).collect()
    }
}

/// Background task that adds each new root key to this node's list of used root keys.
pub(crate) async fn run_root_key_recorder(root_keys: Arc<RootKeys>) {
    loop {
        root_keys.record_root_keys().await;
        tokio::time::sleep(ROOT_KEY_CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use keswick_crypto::at_rest::ClusterId;
    use keswick_state_machine::{Command, Op, Proposal, RootKeyInfo};

    use super::*;

    fn apply(state: &mut State, op: Op) {
        let proposals = vec![Proposal {
            request_id: u128::from(state.current_root().map_or(1, |root| root.epoch + 1)),
            op,
        }];
        state.apply(&Command { proposals });
    }

    fn root(epoch: u32, key: u8) -> RootKeyInfo {
        RootKeyInfo {
            epoch,
            key_id: [key; 8],
            check: [0; 32],
        }
    }

    fn initialized_state(cluster: u8, key: u8) -> State {
        let mut state = State::default();
        let bootstrap = Op::Bootstrap {
            cluster_id: ClusterId([cluster; 16]),
            root: root(1, key),
            keys_elsewhere: false,
        };
        apply(&mut state, bootstrap);
        state
    }

    #[test]
    fn used_root_keys_survive_a_restart_and_reset_in_another_cluster() {
        let folder = tempfile::tempdir().expect("a directory");
        let ids = |keys: &[u8]| {
            keys.iter()
                .map(|key| RootKeyId([*key; 8]))
                .collect::<Vec<_>>()
        };
        let used = UsedRootKeys::new(folder.path());
        used.record_from_state(&State::default());
        assert!(used.ids().is_empty());
        let mut state = initialized_state(1, 0xa1);
        used.record_from_state(&state);
        assert_eq!(used.ids(), ids(&[0xa1]));
        let root = root(2, 0x02);
        apply(&mut state, Op::BeginRootRotation { root });
        apply(&mut state, Op::EndRootRotation { epoch: 2 });
        assert_eq!(state.roots().len(), 1);

        let used = UsedRootKeys::new(folder.path());
        used.record_from_state(&state);
        assert_eq!(used.ids(), ids(&[0xa1, 0x02]));
        let restored = UsedRootKeys::new(folder.path());
        restored.record_from_state(&initialized_state(2, 3));
        assert_eq!(restored.ids(), ids(&[3]));
    }

    #[test]
    fn an_unreadable_list_is_not_replaced() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join(FILE);
        std::os::unix::fs::symlink(&path, &path).expect("a loop");
        let used = UsedRootKeys::new(folder.path());
        used.record_from_state(&initialized_state(1, 3));
        assert_eq!(used.ids(), [RootKeyId([3; 8])]);
        assert!(path.is_symlink());
    }
}
