//! Tests that the end of a migration destroys no last copy of a key, and names what it leaves out.
//!
//! The fixture has a leader and a follower that share the keystore `external`.

use keswick_wire::migration::MigrationReport;

use super::*;
use crate::migration::{RollBackError, RollBackOptions};

const KEYS: [&str; 3] = ["a", "b", "c"];

const PLAIN: RollBackOptions = RollBackOptions {
    write_back: false,
    force: false,
};
const WRITE_BACK: RollBackOptions = RollBackOptions {
    write_back: true,
    ..PLAIN
};
const FORCE: RollBackOptions = RollBackOptions {
    force: true,
    ..PLAIN
};

impl MigrationFixture {
    /// Returns a cluster that has copied [`KEYS`] from the external keystore, and stays in
    /// `final_step`. If that step is `Copying`, a damaged key keeps the migration from completing.
    async fn with_copied_keys(final_step: MigrationStep) -> Self {
        let fixture = Self::with_external_keys();
        fixture.external.allow_recreated_values();
        for key in KEYS {
            fixture.put(key, value(key.as_bytes())).await;
        }
        if final_step == MigrationStep::Copying {
            fixture
                .put("damaged", SecretBytes::new(b"CiQKIAAA".to_vec()))
                .await;
        }

        begin_into_cluster(fixture.leader_node()).await;
        until(|| {
            fixture
                .follower_node()
                .with_state(|state| state.counts().keys)
                == KEYS.len()
        })
        .await;

        until(|| step(fixture.follower_node()) == Some(final_step)).await;
        fixture
    }

    /// Writes to the keystore as another program would.
    async fn put(&self, key: &str, value: SecretBytes) {
        self.external
            .create(name(key), value)
            .await
            .expect("created");
    }

    async fn lose(&self, key: &str) {
        self.external.delete(name(key)).await.expect("deleted");
    }

    async fn assert_keystore_lacks(&self, key: &str) {
        let found = self.external.get(name(key)).await;
        assert!(matches!(found, Err(StoreError::NotFound)), "{key}");
    }

    /// Restores the removed key `key`, which writes it to the keystore.
    async fn restore(&self, key: &str) {
        let newest = |state: &State| state.removed_keys_of(key).next().map(|(id, _)| id);
        let id = self
            .leader_node()
            .with_state(newest)
            .expect("a removed key");
        let change = Change::Restore(Deleted::Key(id), RestoreMode::OriginalName);
        self.leader_store()
            .change(&KeyCommand::new(name(key), change))
            .await
            .expect("restored");
    }

    /// Requests a roll-back on the follower, and waits until it has ended or is refused.
    async fn roll_back(&self, options: RollBackOptions) -> Result<MigrationReport, RollBackError> {
        let KeyLocation::Migrating(migration) = key_location(self.follower_node()) else {
            panic!("no migration");
        };
        let report = self.progress.roll_back(migration.id, options).await?;
        until(|| self.nodes.iter().all(|node| step(node).is_none())).await;
        Ok(report)
    }

    async fn assert_serves(&self, key: &str, expected: &str) {
        let found = self.leader_store().get(name(key)).await.expect("a key");
        assert!(found == value(expected.as_bytes()), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_roll_back_writes_back_the_keys_that_only_the_cluster_has_only_on_request() {
    for final_step in [MigrationStep::Complete, MigrationStep::Copying] {
        let fixture = MigrationFixture::with_copied_keys(final_step).await;
        fixture.lose("a").await;
        fixture.lose("c").await;

        let refused = fixture.roll_back(PLAIN).await.expect_err("refused");
        assert!(matches!(&refused, RollBackError::Missing { names, .. } if *names == ["a", "c"]));
        fixture.assert_keystore_lacks("a").await;

        let report = fixture.roll_back(WRITE_BACK).await.expect("rolled back");

        assert_eq!(report.written_back.names, ["a", "c"]);
        assert!(report.may_be_lost.is_empty());
        for key in KEYS {
            fixture.assert_serves(key, key).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_forced_roll_back_writes_nothing_and_keeps_the_keys_restorable() {
    let fixture = MigrationFixture::with_copied_keys(MigrationStep::Complete).await;
    fixture.lose("a").await;

    let report = fixture.roll_back(FORCE).await.expect("rolled back");

    assert_eq!(report.removed.names, ["a"]);
    assert!(report.written_back.is_empty() && report.may_be_lost.is_empty());
    fixture.assert_keystore_lacks("a").await;

    fixture.restore("a").await;
    fixture.assert_serves("a", "a").await;
}

#[tokio::test(start_paused = true)]
async fn a_name_with_two_values_prevents_a_roll_back_and_every_write() {
    let fixture = MigrationFixture::with_copied_keys(MigrationStep::Complete).await;
    fixture.lose("a").await;
    fixture.lose("b").await;
    fixture.put("b", value(b"other")).await;

    let refused = fixture.roll_back(WRITE_BACK).await.expect_err("refused");
    assert!(matches!(&refused, RollBackError::Differs(names) if *names == ["b"]));
    fixture.assert_keystore_lacks("a").await;
    assert_eq!(step(fixture.leader_node()), Some(MigrationStep::Complete));
    let status = fixture
        .progress
        .status(key_location(fixture.follower_node()))
        .expect("a status");
    assert_eq!(status.problem, refused.to_string());

    let both = RollBackOptions {
        force: true,
        ..WRITE_BACK
    };
    let report = fixture.roll_back(both).await.expect("rolled back");
    assert_eq!(report.written_back.names, ["a"]);
    assert_eq!(report.removed.names, ["b"]);
    fixture.assert_serves("a", "a").await;
    fixture.assert_serves("b", "other").await;
}

#[tokio::test(start_paused = true)]
async fn a_roll_back_without_the_keystore_requires_force_and_names_all_keys() {
    let fixture = MigrationFixture::with_copied_keys(MigrationStep::Complete).await;
    fixture.external.set_down(true);

    let refused = fixture.roll_back(PLAIN).await.expect_err("refused");
    assert!(
        matches!(refused, RollBackError::NotVerified(_)),
        "{refused}"
    );
    fixture.assert_serves("a", "a").await;

    let report = fixture.roll_back(FORCE).await.expect("rolled back");
    assert_eq!(report.removed.names, KEYS);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_does_not_begin_without_the_old_keystore() {
    let fixture = MigrationFixture::with_copied_keys(MigrationStep::Complete).await;
    fixture.external.set_down(true);

    fixture
        .leader_store()
        .delete(name("a"))
        .await
        .expect_err("refused");

    assert_eq!(
        fixture
            .leader_node()
            .with_state(|state| state.counts().claims),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn changes_that_a_lost_keystore_has_interrupted_do_not_block_a_forced_cut_over() {
    let fixture = MigrationFixture::with_copied_keys(MigrationStep::Complete).await;

    // Start a creation and a deletion, and take the external keystore down once both have their
    // claims.
    let [_, follower] = &fixture.stores;
    let follower = Arc::clone(follower);
    let changes = task::spawn(async move {
        let created = follower.create(name("new"), value(b"new"));
        let _unknown = tokio::join!(created, follower.delete(name("a")));
    });
    let node = fixture.leader_node();
    let both_are_claimed = async {
        while node.with_state(|state| state.counts().claims) < 2 {
            node.wait_for_applied(node.applied_index() + 1).await;
        }
    };
    timeout(Duration::from_secs(60), both_are_claimed)
        .await
        .expect("overlapping changes");
    fixture.external.set_down(true);
    changes.await.expect("no panic");

    fixture.force_cut_over().await.expect("cut over");

    // The claim of the creation holds the key "new", so the cluster finishes that creation. The
    // deletion of "a" may or may not have taken effect.
    for key in ["b", "c", "new"] {
        fixture.assert_serves(key, key).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_of_another_program_is_named_and_left_alone() {
    let password = || SecretBytes::new(b"hunter2".to_vec());
    for into_cluster in [true, false] {
        let fixture = MigrationFixture::new(into_cluster);
        fixture.put("password", password()).await;

        begin(fixture.leader_node(), into_cluster).await;
        until(|| step(fixture.follower_node()) == Some(MigrationStep::Complete)).await;
        fixture.cut_over().await.expect("cut over");

        assert_eq!(
            fixture.progress.cut_over.skipped().foreign.names,
            ["password"]
        );
        assert_eq!(
            fixture
                .follower_node()
                .with_state(|state| state.counts().keys),
            0
        );
        assert!(
            fixture
                .external
                .get(name("password"))
                .await
                .expect("an entry")
                == password()
        );
    }
}
