//! Runs rounds of random faults.

use std::ops::Range;

use super::fault::{Fault, pick_victim};
use super::mishap::DiskOrMembershipFault;
use super::mishap_rounds;
use super::operator::RoundStatistics;
use super::secret_load::SecretLoad;
use super::test_cluster::{Keystore, NODES, TestCluster};
use crate::harness::machine::proxy::LinkMode;
use crate::harness::models::history::{Call, CallResponse, OperationCounts};
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::{fault_seed, number_from_env};
use crate::harness::wait::{WAIT_TIMEOUT, pace};
use crate::harness::workload::{Client, Load};

/// Number of rounds after which a new cluster is created.
const ROUNDS_PER_CLUSTER: u64 = 20;
/// Duration of a fault, in milliseconds.
pub(super) const FAULT_DURATION_MILLIS: Range<u64> = 200..2500;
const CLIENTS: usize = 8;
/// Number of keys that must be created before, between and after the faults.
const CREATES: usize = 5;
/// Number of missed log entries after which a node needs a Raft snapshot. Debug builds take a snapshot after 500
/// entries and keep the 100 entries before it.
const ENTRIES_TO_FORCE_SNAPSHOT: u64 = 700;

/// Guard that prints the command to reproduce a failure if it is dropped during a panic.
struct ReproductionCommandGuard {
    test: &'static str,
    /// Name of the environment variable that sets the number of rounds.
    rounds: &'static str,
    seed: u64,
    round: u64,
    story: Vec<String>,
}

impl Drop for ReproductionCommandGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self {
                test,
                rounds,
                seed,
                round,
                story,
            } = self;
            let count = *round + 1;
            eprintln!("round {round}: {story:#?}");
            eprintln!(
                "again: KES_FAULT_SEED={seed} {rounds}={count} cargo test --test cluster {test} -- --include-ignored"
            );
        }
    }
}

/// Runs `KES_FAULT_ROUNDS` rounds of faults, or `rounds` by default. `test` is the name of the calling test.
pub(super) async fn run_fault_rounds(test: &'static str, rounds: u64) {
    let seed = fault_seed();
    let rounds = number_from_env("KES_FAULT_ROUNDS").unwrap_or(rounds);
    let mut replay = ReproductionCommandGuard {
        test,
        rounds: "KES_FAULT_ROUNDS",
        seed,
        round: 0,
        story: Vec::new(),
    };

    let mut total = OperationCounts::default();
    let mut stage = None;
    for round in 0..rounds {
        // Seed each round separately, so that it doesn't depend on how many random numbers earlier rounds used.
        let mut rng = Rng::new(seed.wrapping_add(round.wrapping_mul(0x1000_0000_01b3)));
        replay.round = round;
        replay.story.clear();

        if round % ROUNDS_PER_CLUSTER == 0 {
            drop(stage.take());
        }
        let stage = match &mut stage {
            Some(stage) => stage,
            None => {
                stage.insert(TestCluster::build(Keystore::Cluster, &mut rng, NODES, None).await)
            }
        };

        let figures = run_round(stage, round, &mut rng, &mut replay.story).await;
        eprintln!("round {round}: {} {figures:?}", replay.story.join(", "));
        total.add(figures);
    }

    eprintln!("seed {seed}: {rounds} rounds without a violation: {total:?}");
}

/// Seeds of the mishap rounds that run by default: old disks on a majority, and restored backups.
const MISHAP_SEEDS: [u64; 2] = [1055, 1024];

/// Runs `KES_MISHAP_ROUNDS` rounds of mishaps with consecutive seeds. By default, runs [`MISHAP_SEEDS`].
/// `test` is the name of the calling test.
pub(super) async fn run_mishap_rounds(keystore: Keystore, test: &'static str) {
    let (first, rounds) = (
        number_from_env("KES_FAULT_SEED"),
        number_from_env("KES_MISHAP_ROUNDS"),
    );
    let seed = fault_seed();
    let seeds: Vec<u64> = match first.or(rounds) {
        Some(_) => (0..rounds.unwrap_or(1))
            .map(|round| seed.wrapping_add(round))
            .collect(),
        None => MISHAP_SEEDS.to_vec(),
    };
    let kinds = std::env::var("KES_MISHAPS").unwrap_or_default();
    let kinds: Vec<&str> = if kinds.is_empty() {
        DiskOrMembershipFault::default_kinds(keystore == Keystore::External)
    } else {
        kinds.split(',').collect()
    };
    run_seeded_rounds(test, &seeds, async |rng, story| {
        mishap_rounds::run_round(keystore, &kinds, rng, story).await
    })
    .await;
}

/// Runs one round per seed, each on a new cluster.
async fn run_seeded_rounds(
    test: &'static str,
    seeds: &[u64],
    play: impl AsyncFn(&mut Rng, &mut Vec<String>) -> RoundStatistics,
) {
    let mut total = RoundStatistics::default();
    for (round, seed) in seeds.iter().enumerate() {
        let mut replay = ReproductionCommandGuard {
            test,
            rounds: "KES_MISHAP_ROUNDS",
            seed: *seed,
            round: 0,
            story: Vec::new(),
        };
        let tally = play(&mut Rng::new(*seed), &mut replay.story).await;
        eprintln!(
            "round {round}, seed {seed}: {} {tally:?}",
            replay.story.join(", ")
        );
        total.add(&tally);
    }
    eprintln!("{} rounds without a violation: {total:?}", seeds.len());
}

/// Runs one round: starts the load, injects faults, ends them and checks the history.
async fn run_round(
    stage: &mut TestCluster,
    round: u64,
    rng: &mut Rng,
    story: &mut Vec<String>,
) -> OperationCounts {
    let endpoints = stage.endpoints();
    let load = Load::start(&endpoints, &format!("r{round}"), CLIENTS, rng);
    load.until_created(CREATES, WAIT_TIMEOUT).await;

    let is_quiet = rng.chance(25);
    let secrets = (!is_quiet).then(|| SecretLoad::start(&endpoints, round));
    if is_quiet {
        story.push("quiet".to_owned());
        load.set_paused(true);
        if rng.chance(50) {
            pace(rng.millis(FAULT_DURATION_MILLIS)).await;
        }
    } else if rng.chance(15) {
        make_node_need_snapshot(stage, &load, rng, story).await;
    }

    let size = stage.size();
    if rng.chance(35) {
        // Leave the disk fault active, so that it overlaps with the first node or network fault.
        let fault = Fault::pick_disk_fault(rng, stage.likely_leader().await, size);
        let hold = rng.millis(FAULT_DURATION_MILLIS);
        story.push(format!("{fault:?} from {hold:?} earlier"));
        fault.inject(stage, rng);
        pace(hold).await;
    }

    for _ in 0..1 + rng.below(3) {
        let leader = stage.likely_leader().await;
        let fault = Fault::pick_random(rng, leader, size);
        let hold = rng.millis(FAULT_DURATION_MILLIS);
        story.push(format!("{fault:?} for {hold:?} (leader {leader})"));
        fault.inject(stage, rng);
        pace(hold).await;
        if rng.chance(70) {
            heal(stage);
        }
    }

    heal(stage);
    stage.until_all_ready().await;
    load.set_paused(false);
    // Check that the cluster serves again.
    load.until_created(CREATES, WAIT_TIMEOUT).await;

    let outcome = load.stop().await;
    if let Some(secrets) = secrets {
        secrets.check(&endpoints).await;
    }
    outcome.check(&endpoints, WAIT_TIMEOUT).await;
    stage.assert_no_panic();
    outcome.history.operation_counts()
}

/// Makes one node miss so many log entries that it needs a Raft snapshot.
async fn make_node_need_snapshot(
    stage: &mut TestCluster,
    load: &Load,
    rng: &mut Rng,
    story: &mut Vec<String>,
) {
    let (leader, size) = (stage.likely_leader().await, stage.size());
    let victim = pick_victim(rng, leader, size);
    let fault = match rng.below(3) {
        0 => Fault::Isolate(victim, LinkMode::Drop),
        1 => Fault::Kill(vec![victim]),
        _ => Fault::Pause(vec![victim]),
    };
    story.push(format!("{fault:?} until it is far behind"));
    let before = stage.applied_index(victim).await;
    fault.inject(stage, rng);

    let mut client = Client::new(&stage.endpoints(), &load.history);
    let (mut created, other) = (0, (victim + 1) % size);
    let prefix = format!("missed-{:x}", rng.next());
    while stage.applied_index(other).await < before + ENTRIES_TO_FORCE_SNAPSHOT {
        // Create keys directly, because the background clients spend much time waiting for the lagging node.
        for _ in 0..20 {
            let name = format!("{prefix}-{created}");
            let done = client.retry_until_definite(other, Call::Create, &name, WAIT_TIMEOUT);
            assert_ne!(done.await, CallResponse::Unknown, "the others do not go on");
            created += 1;
        }
    }

    heal(stage);
    stage.until_all_ready().await;
}

/// Ends all faults.
pub(super) fn heal(stage: &mut TestCluster) {
    stage.network().set_all(LinkMode::Pass);
    stage.heal();
}
