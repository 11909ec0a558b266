//! Random rounds of a cluster in front of OpenBao, which has a standby. In each round a new cluster gets
//! several mishaps and migrations while clients create, use and delete keys. No name may ever have two values, and no key may
//! be lost.
//!
//! `KES_FAULT_SEED=n KES_MISHAP_ROUNDS=k` plays the rounds with the seeds `n` to `n + k - 1`.

mod clients;
mod last_copies;
mod site;
mod unwanted_copies;

use std::time::Duration;

use rustix::process::Signal;

use self::site::{Keystore, Site};
use crate::harness::machine::proxy::LinkMode;
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::{fault_seed, number_from_env};
use crate::harness::wait::pace;

/// Number of mishaps and migrations in a round.
const STEPS: usize = 2;

/// Something that goes wrong, or that an operator does. Each number selects a node.
#[derive(Clone, Copy, Debug)]
enum Mishap {
    /// Both servers of the keystore are killed. The node is restarted while they are down.
    KeystoreStopped(usize),
    /// The links to the keystore are slow, and its servers stand still for a moment.
    KeystoreSlow,
    /// The keystore is restored from a backup that lacks a key in use.
    KeystoreRestored,
    /// The node gets a copy of the keystore, as if the keystore were moved for one node after the other.
    KeystoreMoved(usize),
    /// The node gets an empty prefix of the keystore.
    WrongPrefix(usize),
    /// The node is killed and restarted.
    Restarted(usize),
    /// The node is removed while it runs, and an empty node joins.
    Replaced(usize),
}

/// How a migration ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ending {
    RollBack,
    CutOver,
    /// The keystore is restored to its state before the migration, and the migration is then cut over.
    RestoredBeforeCutOver,
    /// The keystore is restored to its state before the migration after the cut-over, and the keys are restored.
    RestoredAfterCutOver,
}

/// Picks a mishap. Some need the keys to be in the keystore, with no migration in progress (`is_in_front`).
fn pick_mishap(rng: &mut Rng, is_in_front: bool) -> Mishap {
    let node = rng.below(3);
    let all = [
        Mishap::KeystoreStopped(node),
        Mishap::KeystoreSlow,
        Mishap::Restarted(node),
        Mishap::Replaced(node),
        Mishap::KeystoreRestored,
        Mishap::KeystoreMoved(node),
        Mishap::WrongPrefix(node),
    ];
    *rng.pick(&all[..if is_in_front { all.len() } else { 4 }])
}

async fn play_mishap(site: &mut Site<'_>, mishap: Mishap) {
    eprintln!("  {mishap:?}");
    match mishap {
        Mishap::KeystoreStopped(node) => {
            site.keystore.kill();
            site.restart(node);
            // Leave the clients time to begin changes that the keystore never answers.
            pace(Duration::from_secs(1)).await;
            site.keystore.relaunch();
        }
        Mishap::KeystoreSlow => {
            site.keystore.network.set_all(LinkMode::Slowest);
            site.keystore.signal(Signal::STOP);
            pace(Duration::from_secs(1)).await;
            site.keystore.signal(Signal::CONT);
            site.clients.until_more_changes(1).await;
            site.keystore.network.set_all(LinkMode::Pass);
        }
        Mishap::KeystoreRestored => {
            let _no_changes = site.clients.pause_changes().await;
            site.keystore.save_backup();
            let lost = site.clients.create_key_in_use().await;
            site.keystore.restore_backup();
            site.clients.assert_no_second_key(&lost).await;
        }
        Mishap::KeystoreMoved(node) | Mishap::WrongPrefix(node) => {
            let other = site.keystore.new_prefix();
            if matches!(mishap, Mishap::KeystoreMoved(_)) {
                let _no_changes = site.clients.pause_changes().await;
                site.copy_keys_to(&other, "*");
            }
            site.restart_with_prefix(node, &other);
            site.clients.until_more_changes(4).await;
            site.restart(node);
        }
        Mishap::Restarted(node) => site.restart(node),
        Mishap::Replaced(node) => site.replace(node).await,
    }

    site.cluster.until_all_ready().await;
    site.clients.until_more_changes(2).await;
}

/// Migrates the keys to the location where they are not, with a mishap in the middle.
async fn play_migration(site: &mut Site<'_>, rng: &mut Rng) {
    let into_cluster = site.prefix.is_some();
    let endings = [
        Ending::RollBack,
        Ending::CutOver,
        Ending::RestoredBeforeCutOver,
        Ending::RestoredAfterCutOver,
    ];
    let ending = *rng.pick(&endings[..if into_cluster { 2 } else { endings.len() }]);
    eprintln!("  migration (into the cluster: {into_cluster}), {ending:?}");

    let prefix = site
        .prefix
        .clone()
        .unwrap_or_else(|| site.keystore.new_prefix());
    site.keystore.save_backup();
    site.configure(Some(prefix.clone()), true);
    site.migrate(
        if into_cluster {
            "into-cluster"
        } else {
            "to-keystore"
        },
        true,
    )
    .await;

    play_mishap(site, pick_mishap(rng, false)).await;

    if ending == Ending::RollBack {
        site.migrate("roll-back", false).await;
        return site.configure(into_cluster.then_some(prefix), false);
    }

    site.until_migration_is_complete().await;
    if ending == Ending::RestoredBeforeCutOver {
        site.keystore.restore_backup();
    }

    let pause = match ending {
        Ending::RestoredAfterCutOver => Some(site.clients.pause().await),
        _ => None,
    };
    site.migrate("cut-over", false).await;
    site.configure((!into_cluster).then_some(prefix), false);
    if pause.is_some() {
        site.keystore.restore_backup();
        site.restore_keys().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn no_name_has_two_values_and_no_key_is_lost() {
    let first = fault_seed();
    let mut keystore = Keystore::start(&mut Rng::new(first));
    for seed in first..first + number_from_env("KES_MISHAP_ROUNDS").unwrap_or(1) {
        eprintln!("KES_FAULT_SEED={seed}");
        let mut rng = Rng::new(seed);
        let mut site = Site::start(&mut keystore, rng.chance(65), &mut rng).await;
        site.clients.until_more_changes(3).await;
        for _ in 0..STEPS {
            if site.prefix.is_none() || rng.chance(30) {
                play_migration(&mut site, &mut rng).await;
            } else {
                play_mishap(&mut site, pick_mishap(&mut rng, true)).await;
            }
            site.clients.until_more_changes(2).await;
        }
        last_copies::play(&mut site, &mut rng).await;
        unwanted_copies::play(&mut site).await;
        eprintln!("round with seed {seed}: {}", site.finish().await);
    }
}
