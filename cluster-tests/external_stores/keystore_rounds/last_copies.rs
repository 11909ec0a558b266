//! Migrations in which one side has the last copy of a key. The operator follows the printed advice, and never uses
//! `--force`. No key may be lost, and each migration must end.

use std::collections::BTreeMap;

use serde_json::Value;

use super::site::{OPERATOR_PAUSE, Site};
use crate::external_stores::openbao::new_stored_key;
use crate::harness::random::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// What happens to the keystore during a migration into the cluster, in addition to its restore from an older backup.
#[derive(Debug)]
struct Troubles {
    /// Whether a damaged key keeps the migration from completing.
    is_incomplete: bool,
    /// Whether the keystore is down when the operator first tries to end the migration.
    is_down: bool,
    /// Whether another server creates a key with the name of one that the restore has dropped.
    has_two_values: bool,
    /// The first command of the operator.
    step: &'static str,
}

/// Migrates into the cluster while the keystore loses keys, and then again without troubles.
pub(super) async fn play(site: &mut Site<'_>, rng: &mut Rng) {
    if site.prefix.is_none() {
        leave_the_cluster(site).await;
    }

    let troubles = Troubles {
        is_incomplete: rng.chance(50),
        is_down: rng.chance(50),
        has_two_values: rng.chance(50),
        step: ["cut-over", "roll-back"][rng.below(2)],
    };
    eprintln!("  {troubles:?}");
    let prefix = site.prefix.clone().expect("a keystore");
    site.configure(Some(prefix.clone()), true);

    // The clients can't know which of their changes a restore undoes, so they only use their keys.
    let no_changes = site.clients.pause_changes().await;
    if troubles.is_incomplete {
        site.keystore
            .put(&prefix, "damaged", &new_stored_key()[..30]);
    }
    site.keystore.save_backup();
    let mut hmacs = BTreeMap::new();
    for name in ["dropped-1", "dropped-2"] {
        hmacs.insert(name, site.clients.create_key(name).await);
    }

    site.migrate("into-cluster", true).await;
    if troubles.is_incomplete {
        site.until_conflict("damaged").await;
    } else {
        site.until_migration_is_complete().await;
    }
    site.keystore.restore_backup();

    let [created, second_value] = [new_stored_key(), new_stored_key()];
    site.keystore.put(&prefix, "of-another-server", &created);
    if troubles.has_two_values {
        site.keystore.put(&prefix, "dropped-2", &second_value);
    }
    if troubles.is_down {
        site.keystore.kill();
    }

    let ended = end_migration(site, troubles.step, troubles.is_down).await;
    assert!(ended.printed.contains("dropped-1"), "{}", ended.printed);
    assert_eq!(ended.moved_aside.is_some(), troubles.has_two_values);
    if let Some(aside) = ended.moved_aside {
        assert_eq!(site.keystore.get(&aside, "dropped-2"), second_value);
    }
    drop(no_changes);

    // The second attempt moves the keys that were written back, and that of the other server.
    if troubles.is_incomplete {
        site.keystore.remove(&prefix, "damaged");
    }
    hmacs.insert(
        "of-another-server",
        site.clients.hmac("of-another-server").await,
    );
    site.migrate("into-cluster", true).await;
    site.until_migration_is_complete().await;
    site.migrate("cut-over", false).await;
    site.configure(None, false);

    assert_eq!(site.keystore.get(&prefix, "of-another-server"), created);
    for (name, hmac) in hmacs {
        assert_eq!(site.clients.hmac(name).await, hmac, "violated: {name}");
    }
}

/// Migrates the keys to the keystore. The first attempt goes to a prefix in which another server then creates a key.
pub(super) async fn leave_the_cluster(site: &mut Site<'_>) {
    eprintln!("  migration to a prefix of another server");
    let (shared, created) = (site.keystore.new_prefix(), new_stored_key());
    site.configure(Some(shared.clone()), true);
    site.migrate("to-keystore", true).await;
    site.until_migration_is_complete().await;
    site.keystore.put(&shared, "unrelated", &created);

    let ended = end_migration(site, "cut-over", false).await;
    assert!(
        ended.printed.contains("empty directory or prefix"),
        "{}",
        ended.printed
    );
    assert_eq!(site.keystore.get(&shared, "unrelated"), created);

    let empty = site.keystore.new_prefix();
    site.configure(None, false);
    site.configure(Some(empty), true);
    site.migrate("to-keystore", true).await;
    site.until_migration_is_complete().await;
    site.migrate("cut-over", false).await;
}

/// What the operator has seen and done until a migration has ended.
#[derive(Default)]
struct Ending {
    /// Everything that the commands have printed, and the log lines about keys that were written back.
    printed: String,
    /// The prefix to which the operator has moved the keystore's key with a name that has two values.
    moved_aside: Option<String>,
}

/// Runs `kes cluster migrate STEP`, and follows the advice in each error until the migration has ended. A keystore that
/// `is_down` returns after the first command, which must fail.
async fn end_migration(site: &mut Site<'_>, mut step: &str, mut is_down: bool) -> Ending {
    let mut ending = Ending::default();
    let mut options = vec!["-k"];
    let wait = Wait::up_to(4 * WAIT_TIMEOUT).every(OPERATOR_PAUSE);
    loop {
        let output =
            site.cluster.nodes[0].kes(&[&["cluster", "migrate", step], &options[..]].concat());
        let mut advice = String::from_utf8_lossy(&output.stderr).into_owned();
        ending.printed += &advice;
        if output.status.success() || advice.contains("no migration in progress") {
            assert!(!is_down, "violated: {step} succeeds without the keystore");
            break;
        }

        if std::mem::take(&mut is_down) {
            site.keystore.relaunch();
        }
        if advice.contains("see 'kes cluster status' on the leader") {
            advice += &site.problems().await;
        }
        if advice.contains("run 'kes cluster migrate roll-back'") {
            step = "roll-back";
        }
        if advice.contains("add --write-back") {
            options = vec!["-k", "--write-back"];
        }
        if advice.contains("copy the keystore's keys to another place with 'kes migrate'") {
            let aside = site.keystore.new_prefix();
            site.copy_keys_to(&aside, "dropped-2");
            let prefix = site.prefix.as_deref().expect("a keystore");
            site.keystore.remove(prefix, "dropped-2");
            ending.moved_aside = Some(aside);
        }

        wait.retry(format!("violated: the migration cannot end: {advice}"))
            .await;
    }

    site.until_status(|status: &Value| status["migration"].is_null())
        .await;
    // A roll-back that has continued in the background names its keys only in the log.
    let log = site.cluster.nodes[0].server().stderr();
    ending
        .printed
        .extend(log.lines().filter(|line| line.contains("wrote a key back")));
    ending
}
