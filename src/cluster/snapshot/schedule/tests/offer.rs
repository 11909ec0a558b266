//! Tests what the nodes offer and confirm to a backup job.
//!
//! A backup job lists and downloads the snapshot files of the nodes. With its listing, a node
//! confirms how complete its newest file is, by reporting the file's lag in seconds. The tests run
//! on a [`Site`], which has three nodes and a simulated clock.

use keswick_raft::{ConfirmedState, SnapshotFileSource as _, SnapshotReadError};
use keswick_state_machine::{RequestId, SettingChange, VersionChange, VersionRecord, VersionStage};
use keswick_wire::backup::MemberSnapshots;

use super::access::{delete_policy, put_policy};
use super::*;

/// Creation time of the policies, which doesn't matter here.
const CREATED_AT: i64 = 0;

impl Site {
    /// Creates a cluster with one key and one regular file, which node 0 has written.
    async fn with_file_of_node_0() -> Self {
        // Let all nodes announce themselves while the cluster needs no file, so that the lowest ID
        // gets the first turn. Otherwise the node that lists its directory first would write.
        let mut site = Self::unused(SEPARATE_DIRECTORIES);
        site.advance(1).await;

        site.create_key("first");
        site.advance(INTERVAL).await;
        site
    }

    /// Stops `node`, and starts all other nodes.
    fn stop_only(&mut self, node: usize) {
        self.run_all_except(Some(node));
    }

    fn start_all(&mut self) {
        self.run_all_except(None);
    }

    fn offered(&self, node: usize) -> OfferedSnapshots {
        self.nodes[node].as_ref().expect("a node").offered()
    }

    /// Returns the listing of `node` after a read barrier. With `newer_than`, the job also requests
    /// a file that is newer than this Unix time.
    async fn listing(&self, node: usize, newer_than: Option<i64>) -> MemberSnapshots {
        let confirmed = ConfirmedState {
            state: self.world.borrow().state.clone(),
            as_of: BootClock.elapsed(),
        };
        self.offered(node).list(Some(confirmed), newer_than).await
    }

    /// Returns whether any node confirms that its newest file lacks nothing.
    async fn has_complete_file(&self) -> bool {
        let listings = join_all((0..3).map(|node| self.listing(node, None))).await;
        listings
            .into_iter()
            .filter_map(|listing| listing.confirmation)
            .any(|confirmation| confirmation.lag == 0)
    }

    /// Writes a regular file, and then applies `change`. Checks that no file counts as complete
    /// until an early file has the change.
    async fn assert_needs_new_file(&mut self, change: Op) {
        self.advance(INTERVAL).await;
        assert!(self.has_complete_file().await);

        self.apply(change);
        assert!(!self.has_complete_file().await);

        advance_to_early_file(self).await;
        assert!(self.has_complete_file().await);
        let newest = self.files("snapshot").pop().expect("a file");
        assert_eq!(
            self.open(&newest).content_digest(),
            self.state().content_digest()
        );
    }

    fn id_of_key(&self, name: &str) -> RequestId {
        self.state().key(name).expect("a key").request_id
    }

    /// Removes the key `name`, and creates another key with that name. Returns the ID of the
    /// removed key.
    fn replace_key(&mut self, name: &str) -> RequestId {
        let removed = self.id_of_key(name);
        self.apply(Op::RemoveKey {
            name: name.to_owned(),
            deleted_at: Timestamp::ZERO,
            hours: 720,
        });
        self.create_key(name);
        removed
    }

    /// Returns an operation that adds the key with the ID `removed` to the current key `name`.
    fn add_removed_key(&self, name: &str, removed: RequestId, gives_hmac: bool) -> Op {
        Op::AddRemovedKey {
            name: name.to_owned(),
            key: removed,
            to: self.id_of_key(name),
            gives_hmac,
        }
    }

    /// Returns a record for version `number` of the key `name`. The version only decrypts.
    fn new_version(&self, name: &str, number: u32) -> VersionRecord {
        let value = KeyVersion::generate_encoded("").expect("a key");
        VersionRecord {
            request_id: number.into(),
            stage: VersionStage::Added,
            sealed: seal_version(&self.seals, &self.state(), name, number, &value).expect("sealed"),
            created_at: Timestamp::ZERO,
        }
    }
}

#[tokio::test]
async fn a_file_is_confirmed_only_up_to_a_time_at_which_it_lacked_nothing() {
    let mut site = Site::with_file_of_node_0().await;
    let lag = async |site: &Site| Some(site.listing(0, None).await.confirmation?.lag);
    assert_eq!(lag(&site).await, Some(0));

    // Without a read barrier, the node confirms nothing.
    assert_eq!(site.offered(0).list(None, None).await.confirmation, None);

    site.apply(put_policy("/*", CREATED_AT));
    assert!(lag(&site).await.is_some_and(|seconds| seconds > 0));

    // A restarted node doesn't know when the change was made.
    site.stop_only(0);
    site.start_all();
    site.advance(1).await;
    assert_eq!(lag(&site).await, None);
}

#[tokio::test]
async fn a_file_from_between_the_two_steps_of_a_rotation_is_not_complete() {
    let mut site = Site::new(SEPARATE_DIRECTORIES);
    let (name, key, number) = ("first", site.id_of_key("first"), 2);
    site.apply(Op::AddVersion {
        name: name.to_owned(),
        key,
        number,
        record: site.new_version(name, number),
    });

    let name = name.to_owned();
    site.assert_needs_new_file(Op::UseVersion { name, key, number })
        .await;
}

#[tokio::test]
async fn a_file_without_a_merged_older_version_is_not_complete() {
    let mut site = Site::new(SEPARATE_DIRECTORIES);
    let [older, newer] = [2, 3].map(|number| Op::MergeVersion {
        name: "first".to_owned(),
        key: site.id_of_key("first"),
        number,
        record: site.new_version("first", number),
    });
    site.apply(newer);

    site.assert_needs_new_file(older).await;
}

#[tokio::test]
async fn a_file_from_before_a_removed_version_was_restored_is_not_complete() {
    // The first version is stored differently from the later ones.
    for number in [1, 2] {
        let mut site = Site::new(SEPARATE_DIRECTORIES);
        for value in [b"version 2", b"version 3"] {
            let state = &mut site.world.borrow_mut().state;
            test_samples::rotate(&site.seals, state, "first", value);
        }

        let key = site.id_of_key("first");
        let change_version = |change| Op::ChangeVersion {
            name: "first".to_owned(),
            key,
            number,
            change,
        };
        site.apply(change_version(VersionChange::Disable));
        site.apply(change_version(VersionChange::Remove(720)));

        site.assert_needs_new_file(change_version(VersionChange::Restore))
            .await;
    }
}

#[tokio::test]
async fn a_file_from_before_a_removed_key_was_added_is_not_complete() {
    let mut site = Site::new(SEPARATE_DIRECTORIES);
    let removed = site.replace_key("first");

    let add = site.add_removed_key("first", removed, /* gives_hmac */ false);
    site.assert_needs_new_file(add).await;
}

#[tokio::test]
async fn a_file_from_before_a_switch_of_the_hmac_key_is_not_complete() {
    let mut site = Site::new(SEPARATE_DIRECTORIES);
    let removed = site.replace_key("first");
    site.apply(site.add_removed_key("first", removed, /* gives_hmac */ false));

    let switch = site.add_removed_key("first", removed, /* gives_hmac */ true);
    site.assert_needs_new_file(switch).await;
}

#[tokio::test]
async fn a_file_without_a_merged_version_of_an_added_key_is_not_complete() {
    let mut site = Site::new(SEPARATE_DIRECTORIES);
    let removed = site.replace_key("first");
    site.apply(site.add_removed_key("first", removed, /* gives_hmac */ false));

    site.assert_needs_new_file(Op::MergeVersion {
        name: "first".to_owned(),
        key: removed,
        number: 2,
        record: site.new_version("first", 2),
    })
    .await;
}

#[tokio::test]
async fn a_file_from_before_a_removal_or_a_change_of_settings_is_not_complete() {
    let mut site = Site::new(SEPARATE_DIRECTORIES);
    let (name, key) = ("first".to_owned(), site.id_of_key("first"));
    for change in [
        Op::ChangeSetting {
            name: name.clone(),
            key,
            change: SettingChange::Disable,
        },
        Op::RemoveKey {
            name: name.clone(),
            deleted_at: Timestamp::ZERO,
            hours: 720,
        },
        Op::PurgeKey {
            name,
            key,
            wipes: true,
        },
    ] {
        site.assert_needs_new_file(change).await;
    }
}

#[tokio::test]
async fn only_a_different_file_without_a_loss_supersedes_a_file() {
    let mut site = Site::with_file_of_node_0().await;
    let verdicts = async |site: &Site| {
        let contents = site.listing(0, None).await.contents.into_iter();
        contents
            .filter(|content| content.superseded_at.is_some())
            .count()
    };

    let now = site.world.borrow().now;
    site.listing(0, Some(now)).await;
    advance_to_early_file(&mut site).await;
    assert_eq!(
        (site.files("snapshot").len(), verdicts(&site).await),
        (2, 0)
    );

    let old_state = site.state();
    site.create_key("lost");
    advance_to_early_file(&mut site).await;
    assert_eq!(verdicts(&site).await, 1);

    site.revert_to(old_state);
    advance_to_early_file(&mut site).await;
    assert_eq!(
        (site.files("lost-keys").len(), verdicts(&site).await),
        (1, 1)
    );
}

#[tokio::test]
async fn a_job_gets_a_newer_file_than_that_of_a_dead_member() {
    let mut site = Site::with_file_of_node_0().await;

    // While node 0 is down, no member reports a file. So node 1 or 2 writes a regular one, which
    // has the new policy.
    site.stop_only(0);
    site.apply(put_policy("/*", CREATED_AT));
    site.advance(61).await;

    // Restart node 0 and let it announce its regular file, so that no regular file becomes due.
    site.start_all();
    site.advance(1).await;

    // All files so far are from before this time, and the job will request a newer one.
    let time = site.world.borrow().now;

    // The policy is deleted, and the writer of the second file dies. That file is the newest, and
    // still has the policy. Node 0 writes no file, because its own file lacks the policy, and thus
    // matches the state again.
    site.apply(delete_policy());
    let newest = site.files("snapshot").pop().expect("a file");
    let writer = (1..3).find(|node| newest.starts_with(site.directory(*node)));
    site.run_all_except(writer);
    advance_to_early_file(&mut site).await;
    assert_eq!(site.files("snapshot").last(), Some(&newest));

    // The job requests a newer file. Repeating the request causes no second file.
    for _ in 0..2 {
        site.listing(0, Some(time)).await;
        advance_to_early_file(&mut site).await;
    }
    let files = site.files("snapshot");
    assert_eq!(files[files.len() - 2], newest, "one file follows");
    assert_eq!(site.open(&files[files.len() - 1]).counts().policies, 0);
}

#[tokio::test]
async fn a_large_file_is_read_in_chunks_even_if_it_is_removed_meanwhile() {
    let (site_with_bucket, _bucket) = Site::with_bucket();
    for mut site in [Site::new(SHARED_DIRECTORY), site_with_bucket] {
        // These keys fill more than two chunks.
        let (key_count, key_bytes) = (100, 14_000);
        site.world.borrow_mut().state = test_samples::cluster(&site.seals, key_count, key_bytes);
        site.advance(INTERVAL).await;
        let name = site.overview().await.files.remove(0).name;
        let offered = site.offered(0);

        let mut content = offered.read(name.clone(), 0).await.expect("read").to_vec();
        let first_bytes = content.len();

        // Let the file expire after its first chunk, and then read the rest.
        for _ in 0..=KEEP {
            site.advance(INTERVAL).await;
        }
        loop {
            let offset = content.len() as u64;
            let chunk = offered.read(name.clone(), offset).await.expect("read");
            if chunk.is_empty() {
                break;
            }
            content.extend(chunk);
        }

        assert!(content.len() > 2 * first_bytes);
        let state = read_snapshot(&content[..], (*site.seals.keyring()).clone());
        assert_eq!(state.expect("a snapshot").counts().keys, 100);
        assert_eq!(
            offered.read(name, 0).await,
            Err(SnapshotReadError::NotListed)
        );
    }
}
