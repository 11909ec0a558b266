//! A client that rotates, schedules, disables, enables, removes, restores and purges its keys at random nodes and through
//! all APIs, and checks which ciphertexts and HMACs work.
//!
//! A node may serve a key that has been withdrawn for a while, so the client checks only at the end that such keys stop
//! working. A node must never reject a ciphertext that has to work.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;

use super::key_client::{Api, KeyClient};
use super::test_cluster::NODES;
use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::keys::version_of;
use crate::harness::clients::requests::send;
use crate::harness::http::ClientSettings;
use crate::harness::models::key_group::{ChangeResult, KeyGroup};
use crate::harness::models::key_model::{NAMES, Origin, RestoreMode, Step};
use crate::harness::random::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace};

/// Delay between two changes, and before a request is repeated.
pub(super) const PAUSE: Duration = Duration::from_millis(20);

/// The client. Its methods panic if a response contradicts the model.
pub(super) struct KeyOwner {
    pub(super) client: KeyClient,
    /// All groups of keys. Only the last one gets changes.
    groups: Vec<KeyGroup>,
    pub(super) rng: Rng,
    statistics: OwnerStatistics,
}

/// Numbers of the responses that the client has checked.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct OwnerStatistics {
    changes: usize,
    rejected_changes: usize,
    unknown_changes: usize,
    decryptions: usize,
}

impl OwnerStatistics {
    pub(super) fn add(&mut self, other: Self) {
        self.changes += other.changes;
        self.rejected_changes += other.rejected_changes;
        self.unknown_changes += other.unknown_changes;
        self.decryptions += other.decryptions;
    }
}

/// A [`KeyOwner`] that sends random changes in the background.
pub(super) struct RunningKeyOwner {
    owner: Arc<Mutex<KeyOwner>>,
    task: JoinSet<()>,
}

impl RunningKeyOwner {
    /// Waits until a new cluster keeps removed keys and accepts AWS clients, and then starts the client.
    pub(super) async fn start(endpoints: &Vec<ClientSettings>, rng: Rng) -> Self {
        let get = async |path| send(&endpoints[0], "GET", path, &Value::Null).await;

        let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
        while get("/v1/key/deleted/*").await.json()["keep_hours"].as_u64() <= Some(0)
            || get("/v1/key/describe/aws-kms-clients").await.status != 200
        {
            wait.retry("the cluster is not set up").await;
        }

        let aws = AwsClient::named(endpoints[0].port, "admin").await;
        let owner = Arc::new(Mutex::new(KeyOwner {
            client: KeyClient::new(endpoints, aws),
            groups: Vec::new(),
            rng,
            statistics: OwnerStatistics::default(),
        }));
        let (mut task, shared) = (JoinSet::new(), Arc::clone(&owner));
        task.spawn(async move {
            loop {
                shared.lock().await.send_random_change().await;
                pace(PAUSE).await;
            }
        });
        Self { owner, task }
    }

    /// Waits for the current change to end. The client sends nothing by itself until the result is dropped.
    pub(super) async fn pause(&self) -> OwnedMutexGuard<KeyOwner> {
        Arc::clone(&self.owner).lock_owned().await
    }

    /// Stops the client, and checks every ciphertext and HMAC at every node.
    pub(super) async fn finish_and_check(mut self) -> OwnerStatistics {
        let mut owner = self.pause().await;
        self.task.abort_all();
        let ended = self.task.join_next().await.expect("a task");
        assert!(
            ended.is_err_and(|error| error.is_cancelled()),
            "the owner of keys has panicked"
        );

        let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
        for group in 0..owner.groups.len() {
            for node in 0..NODES {
                while let Err(problem) = owner.compare_with_model(group, node).await {
                    wait.retry(format!("node {node}: {problem}")).await;
                }
            }
        }
        owner.statistics
    }
}

impl KeyOwner {
    /// Sends all further changes to keys with new names.
    pub(super) fn begin_group(&mut self) {
        self.groups
            .push(KeyGroup::new(format!("own{}", self.groups.len())));
    }

    /// Returns the group that gets the changes.
    pub(super) fn group(&mut self) -> &mut KeyGroup {
        self.groups.last_mut().expect("a group")
    }

    /// Sends a random change to a random node.
    pub(super) async fn send_random_change(&mut self) {
        if !self.groups.last().is_some_and(KeyGroup::is_open) {
            self.begin_group();
        }
        let group = self.groups.last().expect("a group");
        let (step, node) = (group.random_change(&mut self.rng), self.rng.below(NODES));
        self.send_change(node, step).await;
    }

    /// Sends `step` to `node`, and uses the key there afterwards. Returns `None` if nothing was sent because the node
    /// doesn't serve.
    pub(super) async fn send_change(&mut self, node: usize, step: Step) -> Option<ChangeResult> {
        let (group, api) = (
            self.groups.last_mut().expect("a group"),
            *self.rng.pick(&Api::ALL),
        );

        // The listing also shows that the node serves, so that few changes have an unknown result.
        let of = step.changed_name().expect("a change of a key");
        let removed = self.client.removed_keys(node, &group.name(of)).await?;
        expect_allowed(node, group.record_removed_keys(of, &removed));

        // AWS KMS restores only the key that was removed last, and leaves it disabled.
        let step = match (api, step) {
            (Api::Aws, Step::Restore(of, place, RestoreMode::OriginalName))
                if group.is_valid(step) && group.is_last_removed(of, place) =>
            {
                Step::Restore(of, place, RestoreMode::Disabled)
            }
            _ => step,
        };

        let (result, count) = match self.client.change(node, api, group, step).await {
            Some(Ok(_)) => (ChangeResult::Done, &mut self.statistics.changes),
            Some(Err(text)) => (
                ChangeResult::Rejected(text),
                &mut self.statistics.rejected_changes,
            ),
            None => (ChangeResult::Unknown, &mut self.statistics.unknown_changes),
        };
        *count += 1;
        expect_allowed(node, group.record_change(step, &result));

        if result == ChangeResult::Done {
            if let Some(of) = group.usable_key_after(step) {
                self.use_changed_key(node, of).await;
            }
            self.decrypt_random_ciphertext().await;
        }
        Some(result)
    }

    /// Computes an HMAC and encrypts at `node`, which knows the last change. Then decrypts at a random node.
    async fn use_changed_key(&mut self, node: usize, of: &str) {
        let (index, api) = (self.groups.len() - 1, *self.rng.pick(&Api::ALL));
        let group = &mut self.groups[index];
        let name = group.name(of);
        if let Some(hmac) = self.client.hmac(node, &name).await {
            expect_allowed(node, group.check_hmac(of, hmac.ok().as_deref()));
        }
        let Some(encrypted) = self.client.encrypt(node, api, &name).await else {
            return;
        };
        expect_allowed(
            node,
            group.require(encrypted.is_ok(), || format!("{encrypted:?}")),
        );
        let ciphertext = encrypted.expect("a ciphertext");
        let origin = group.record_ciphertext(of, version_of(&ciphertext), ciphertext.clone());
        let (origin, other) = (expect_allowed(node, origin), self.rng.below(NODES));
        self.decrypt(index, other, (of, origin, &ciphertext)).await;
    }

    /// Decrypts one of the ciphertexts that must work, at a random node.
    async fn decrypt_random_ciphertext(&mut self) {
        let (index, node) = (self.rng.below(self.groups.len()), self.rng.below(NODES));
        let group = &self.groups[index];
        let mut valid = group.decryptions();
        valid.retain(|(of, origin, _)| group.decrypts(of, *origin) == Some(true));
        if !valid.is_empty() {
            let (of, origin, ciphertext) = self.rng.pick(&valid);
            self.decrypt(index, node, (of, *origin, ciphertext)).await;
        }
    }

    /// Returns whether `node` decrypts a ciphertext with the key `of`, or `None` if it gives no definite response.
    async fn decrypt(
        &mut self,
        group: usize,
        node: usize,
        (of, origin, ciphertext): (&str, Origin, &[u8]),
    ) -> Option<bool> {
        let (group, api) = (&self.groups[group], *self.rng.pick(&Api::ALL));
        let response = self
            .client
            .decrypt(node, api, &group.name(of), ciphertext)
            .await?;
        self.statistics.decryptions += 1;
        let is_allowed = response.is_ok() || group.decrypts(of, origin) != Some(true);
        let problem = || format!("{of} must decrypt {origin:?}, but {api:?} returns {response:?}");
        expect_allowed(node, group.require(is_allowed, problem));
        Some(response.is_ok())
    }

    /// Waits until each node has decrypted a ciphertext that the model doesn't know. Panics if a node rejects it.
    pub(super) async fn expect_decryption_everywhere(&mut self, name: &str, ciphertext: &[u8]) {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
        for node in 0..NODES {
            loop {
                match self.client.decrypt(node, Api::Kes, name, ciphertext).await {
                    Some(response) => break expect_allowed(node, response),
                    None => wait.retry(format!("node {node} doesn't serve")).await,
                }
            }
        }
    }

    /// Uses all keys and ciphertexts of a group at `node`. Returns an error if the node is unavailable or outdated.
    async fn compare_with_model(&mut self, index: usize, node: usize) -> Result<(), String> {
        for (of, origin, ciphertext) in self.groups[index].decryptions() {
            let group = &self.groups[index];
            let Some(expected) = group.decrypts(of, origin) else {
                continue;
            };
            let decrypts = self.decrypt(index, node, (of, origin, &ciphertext)).await;
            self.groups[index].require(decrypts == Some(expected), || {
                format!("{of} decrypts {origin:?}: {decrypts:?}, expected {expected}")
            })?;
        }
        let group = &mut self.groups[index];
        for of in NAMES {
            let hmac = self.client.hmac(node, &group.name(of)).await;
            group.check_hmac(of, hmac.ok_or("no response")?.ok().as_deref())?;
        }
        Ok(())
    }
}

/// Returns the value of `checked`. Panics if the model doesn't allow the response of `node`.
#[track_caller]
fn expect_allowed<T>(node: usize, checked: Result<T, String>) -> T {
    checked.unwrap_or_else(|problem| panic!("violated: node {node}: {problem}"))
}
