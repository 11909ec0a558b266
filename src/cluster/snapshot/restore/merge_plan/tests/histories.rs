//! Random histories of one name, in a snapshot and in a cluster that have diverged.

use keswick_crypto::signing::{SigningKeyType, SigningKeyVersion};
use keswick_state_machine::{KeyEdit, SiteChange};
use proptest::prelude::*;

use super::*;

/// A client's or an operator's change. A `usize` selects one of the removed keys.
#[derive(Clone, Copy, Debug)]
enum Action {
    Create,
    /// Adds a version. For a secret, the number determines the value.
    AddVersion(u8),
    /// Takes a version through the stages disabled, removed and erased, up to `last_stage`.
    WithdrawVersion {
        number: u32,
        last_stage: Withdrawal,
    },
    Set(SettingChange),
    Describe,
    /// Gives the key the alias "alias".
    CreateAlias,
    /// Creates another key with the name "alias", which competes with the alias.
    CreateKeyNamedLikeAlias,
    Remove,
    /// Makes a removed key part of the current key.
    Add(usize),
    Restore(usize),
    Purge(usize),
    /// Removes the key, creates another one, and adds the former key to it.
    Replace,
    /// Removes the key, and creates it again with a new ID, as a migration or an import does.
    Reimport,
}

/// How a snapshot and a cluster came about.
#[derive(Clone, Debug)]
pub(super) struct Histories {
    pub(super) kind: KeyKind,
    /// Whether a second site has taken the cluster over, so that only a merge can add keys.
    is_takeover: bool,
    /// Actions from before the two sides diverged.
    shared: Vec<Action>,
    only_snapshot: Vec<Action>,
    only_cluster: Vec<Action>,
}

fn actions(count_max: usize) -> impl Strategy<Value = Vec<Action>> {
    let withdrawal = (
        1..4_u32,
        prop::sample::select(vec![
            Withdrawal::Disabled,
            Withdrawal::Removed,
            Withdrawal::Erased,
        ]),
    );
    let action = prop_oneof![
        3 => Just(Action::Create),
        5 => (0..2_u8).prop_map(Action::AddVersion),
        3 => withdrawal
            .prop_map(|(number, last_stage)| Action::WithdrawVersion { number, last_stage }),
        1 => Just(Action::Set(SettingChange::Disable)),
        1 => Just(Action::Set(SettingChange::RotateEvery(5))),
        1 => Just(Action::Describe),
        1 => prop::sample::select(vec![Action::CreateAlias, Action::CreateKeyNamedLikeAlias]),
        2 => Just(Action::Remove),
        2 => (0..8_usize).prop_map(Action::Add),
        1 => (0..8_usize).prop_map(Action::Restore),
        2 => (0..8_usize).prop_map(Action::Purge),
        2 => Just(Action::Replace),
        1 => Just(Action::Reimport),
    ];
    prop::collection::vec(action, 0..=count_max)
}

pub(super) fn histories() -> impl Strategy<Value = Histories> {
    let kind = prop::sample::select(vec![
        KeyKind::Encryption,
        KeyKind::Signing(SigningKeyType::Ed25519),
        KeyKind::Secret,
    ]);
    let parts = (kind, any::<bool>(), actions(20), actions(10), actions(5));
    parts.prop_map(
        |(kind, is_takeover, shared, only_snapshot, only_cluster)| Histories {
            kind,
            is_takeover,
            shared,
            only_snapshot,
            only_cluster,
        },
    )
}

impl Histories {
    pub(super) fn name(&self) -> &'static str {
        match self.kind {
            KeyKind::Secret => "/mount/secret",
            _ => "key",
        }
    }

    /// Returns the snapshot and the cluster.
    pub(super) fn states(&self) -> (TestCluster, TestCluster) {
        let mut snapshot = TestCluster::new(1);
        self.perform_all(&mut snapshot, &self.shared);

        let mut cluster = snapshot.fork();
        self.perform_all(&mut snapshot, &self.only_snapshot);
        self.perform_all(&mut cluster, &self.only_cluster);
        (snapshot, self.before_merge(cluster))
    }

    /// Returns a cluster with another root key and without keys.
    pub(super) fn empty_cluster(&self) -> TestCluster {
        self.before_merge(TestCluster::new(2))
    }

    fn before_merge(&self, mut cluster: TestCluster) -> TestCluster {
        if self.is_takeover {
            let change = SiteChange::BeginTakeover {
                excluded: vec!["node1".to_owned()],
                future_voters: BTreeSet::new(),
            };
            cluster.apply(Op::ChangeSites { change });
            assert!(cluster.state.awaits_merge());
        }
        cluster
    }

    fn new_value(&self, side: &TestCluster, content: u8) -> SecretBytes {
        match self.kind {
            KeyKind::Secret => {
                let origin = side.last_request.to_be_bytes();
                let json = &format!(r#"{{"value":{content}}}"#);
                SecretValue { origin, json }.encode()
            }
            KeyKind::Signing(key_type) => SigningKeyVersion::generate(key_type, String::new())
                .expect("a key")
                .encode()
                .expect("a value"),
            _ => KeyVersion::generate_encoded("").expect("a key"),
        }
    }

    fn perform_all(&self, side: &mut TestCluster, actions: &[Action]) {
        for action in actions {
            self.perform(side, *action);
        }
    }

    /// Performs `action`, which has no effect if the state rejects it.
    fn perform(&self, side: &mut TestCluster, action: Action) {
        let name = self.name();
        let key = side.id(name);
        let removed_ids = side
            .state
            .removed_keys_of(name)
            .map(|(id, _)| id)
            .collect::<Vec<_>>();
        // Any `choice` selects a removed key. If there is none, use the ID 0, which no key has.
        let removed_id = |choice| removed_ids.iter().cycle().nth(choice).copied().unwrap_or(0);

        match action {
            Action::Create => {
                side.create_of_kind(name, self.kind.clone(), &self.new_value(side, 0));
            }
            Action::AddVersion(content) => side.add_version(name, &self.new_value(side, content)),
            Action::WithdrawVersion { number, last_stage } => {
                side.withdraw_version(name, number, last_stage);
            }
            Action::Set(_) if self.kind == KeyKind::Secret => {}
            Action::Set(change) => side.set(name, change),
            Action::Describe => side.apply(Op::EditKey {
                name: name.to_owned(),
                key,
                edit: KeyEdit {
                    description: Some(side.last_request.to_string()),
                    ..KeyEdit::default()
                },
            }),
            Action::CreateAlias => side.apply(Op::ChangeAlias {
                alias: "alias".to_owned(),
                from: None,
                to: Some((name.to_owned(), key)),
            }),
            Action::CreateKeyNamedLikeAlias => side.create("alias"),
            Action::Remove => drop(side.remove(name)),
            Action::Add(choice) => side.add(name, removed_id(choice)),
            Action::Restore(choice) => side.apply(Op::RestoreKey {
                name: name.to_owned(),
                key: removed_id(choice),
            }),
            Action::Purge(choice) => side.purge(name, removed_id(choice)),
            Action::Replace => {
                self.perform_all(side, &[Action::Remove, Action::Create]);
                side.add(name, key);
            }
            Action::Reimport => {
                // Only a key that consists of an enabled first version can be created again. The
                // first version gets a record of its own only when it is disabled, removed or
                // erased.
                let is_first_version_enabled = side.state.version(name, FIRST_VERSION).is_none();
                if let [(_, first)] = &side.material(name)[..]
                    && side.state.latest_version(name) == Some(FIRST_VERSION)
                    && is_first_version_enabled
                {
                    side.remove(name);
                    side.create_of_kind(name, self.kind.clone(), &SecretBytes::new(first.clone()));
                }
            }
        }
    }
}
