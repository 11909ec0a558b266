//! Mixes `kes backup` with changes and failures, and checks each of its successes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::backup::{JOB, grant, init, until_complete};
use super::new_cluster::NewCluster;
use crate::harness::machine::mount::{Mount, rerun_in_namespace};
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::{fault_seed, number_from_env};
use crate::harness::server::{Server, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

const STEPS: [&str; 13] = [
    "create", "create", "rotate", "grant", "revoke", "revoke", "kill", "replace", "member",
    "quorum", "restore", "kill-job", "fill",
];

/// A change that the newest copy must have once the change is old enough.
#[derive(Debug)]
enum Fact {
    Version(String, u64),
    Revoked(String),
}

impl Fact {
    /// Returns whether the output of `snapshot show` has this change.
    fn is_in(&self, content: &Value) -> bool {
        match self {
            Self::Version(name, version) => {
                let mut keys = content["keys"].as_array().expect("keys").iter();
                keys.any(|key| key["name"] == **name && key["version"].as_u64() >= Some(*version))
            }
            Self::Revoked(name) => content["policies"].get(name).is_none(),
        }
    }
}

struct Game {
    /// The process of each node, or `None` while the node is dead or removed.
    servers: [Option<Server>; 3],
    is_third_removed: bool,
    /// Each acknowledged change, after its time.
    facts: Vec<(Instant, Fact)>,
    /// Applications that have access.
    granted: Vec<String>,
    /// Content of each file that the folder has ever had.
    seen: BTreeMap<String, Vec<u8>>,
    random: Rng,
    _folder: Mount,
    cluster: NewCluster,
}

impl Game {
    fn start() -> Self {
        let cluster = init(3);
        fs::create_dir(cluster.run.path("copies")).expect("created");
        let servers = [1, 2, 3].map(|node| Some(cluster.start(node)));
        grant(&cluster);
        cluster.succeeds("kes key create rotated");

        let game = Self {
            servers,
            is_third_removed: false,
            facts: Vec::new(),
            granted: Vec::new(),
            seen: BTreeMap::new(),
            random: Rng::new(fault_seed()),
            _folder: Mount::tmpfs(&cluster.run.path("copies"), "size=8m"),
            cluster,
        };
        until_complete(&game.cluster);
        game
    }

    fn play(&mut self, step: &str, round: u64) {
        let name = format!("name-{round}");
        match step {
            "create" => {
                self.cluster
                    .succeeds(&format!("kes key create {name} --if-missing"));
                self.facts.push((Instant::now(), Fact::Version(name, 1)));
            }
            "rotate" => {
                self.revive();
                let rotated = self.json("kes key rotate rotated --json");
                let version = rotated["version"].as_u64().expect("a version");
                let fact = Fact::Version("rotated".to_owned(), version);
                self.facts.push((Instant::now(), fact));
            }
            "revoke" if !self.granted.is_empty() => {
                let name = self.granted.remove(0);
                self.cluster
                    .succeeds(&format!("kes access revoke {name} || [ $? = 3 ]"));
                self.facts.push((Instant::now(), Fact::Revoked(name)));
            }
            "grant" | "revoke" => {
                self.cluster
                    .succeeds(&format!("kes access grant {name} --keys {name}"));
                self.granted.push(name);
                until_complete(&self.cluster);
            }
            "kill" => {
                self.complete_members();
                let node = *self.random.pick(&[0, 1, 2]);
                self.kill(node);
            }
            "replace" => {
                self.complete_members();
                self.kill(2);
                self.cluster
                    .succeeds(r#"rm -rf "$1"/node3/{data,snapshots/*}"#);
                self.servers[2] = Some(self.cluster.start(3));
                self.cluster.succeeds("kes cluster replace node3");
            }
            "member" if self.is_third_removed => self.complete_members(),
            "member" => {
                self.revive();
                self.cluster.succeeds("kes cluster remove node3");
                self.kill(2);
                self.cluster
                    .until_printed(r#"kes cluster reset "$1/node3/data""#, "moved '");
                self.is_third_removed = true;
            }
            "quorum" => {
                self.complete_members();
                self.kill(0);
                self.kill(1);
                self.cluster
                    .fails(&format!("{JOB} --timeout 0s"), "is not complete");
                self.revive();
            }
            "restore" => self.lose_and_restore(),
            "kill-job" => {
                self.play("create", round);
                for _ in 0..20 {
                    let millis = self.random.within(5..120);
                    self.cluster.output(&format!(
                        ". job-access/env; timeout -s KILL 0.{millis:03} kes backup copies"
                    ));
                }
            }
            _ => {
                self.cluster
                    .output("mkdir -p copies/other; cat /dev/zero >copies/other/filler");
                self.play("create", round);
                self.cluster.until_printed(JOB, "space left");
                self.check_folder();
                self.cluster.succeeds("rm copies/other/filler");
            }
        }
    }

    fn json(&self, script: &str) -> Value {
        serde_json::from_str(&self.cluster.succeeds(script)).expect("JSON")
    }

    fn kill(&mut self, node: usize) {
        self.servers[node].take().expect("a running node").kill();
    }

    /// Starts the dead members.
    fn revive(&mut self) {
        let members = if self.is_third_removed { 2 } else { 3 };
        for (node, server) in (1..=members).zip(&mut self.servers) {
            server.get_or_insert_with(|| self.cluster.start(node));
        }
        self.cluster.succeeds("kes cluster status --wait");
    }

    /// Makes all three nodes running members.
    fn complete_members(&mut self) {
        if std::mem::take(&mut self.is_third_removed) {
            let add = r#"kes cluster add --directory "$1""#;
            self.cluster.succeeds(&format!("{add} --files-only node3"));
            self.servers[2] = Some(self.cluster.start(3));
            self.cluster.succeeds(&format!("{add} node3"));
        }
        self.revive();
    }

    /// Destroys all nodes with their snapshots, and restores the folder. Recent changes are lost.
    fn lose_and_restore(&mut self) {
        self.complete_members();
        let promised = self.back_up();
        (0..3).for_each(|node| self.kill(node));
        self.cluster
            .succeeds(r#"rm -rf "$1"/node?/{data*,snapshots/*}"#);
        self.revive();
        self.cluster
            .until_printed("kes cluster status", "Level      6");
        self.cluster
            .fails("kes backup copies", "the cluster is empty");

        self.cluster
            .succeeds("kes cluster snapshot restore copies; kes cluster status --wait");
        self.facts.retain(|(time, _)| *time < promised);
        for (_, fact) in &self.facts {
            match fact {
                Fact::Version(name, _) => {
                    self.cluster.succeeds(&format!("kes key dek {name}"));
                }
                Fact::Revoked(name) => self.cluster.fails(
                    &format!(". {name}-access/env; kes key dek rotated"),
                    "not authorized",
                ),
            }
        }
    }

    /// Runs the job, which must succeed. Returns the time before which it promises all changes.
    fn back_up(&mut self) -> Instant {
        let began = Instant::now();
        let report = self.json(&format!("{JOB} --json"));
        let lag = Duration::from_secs(report["lag_seconds"].as_u64().expect("seconds"));
        let promised = began.checked_sub(lag).expect("a time");

        self.check_folder();
        let newest = self
            .seen
            .keys()
            .rfind(|name| name.ends_with(".snapshot"))
            .expect("a snapshot");
        assert_eq!(report["newest"], format!("copies/{newest}"));

        let content = self.json(&format!(
            r#"kes cluster snapshot show --json --key "$1/node1/root.key" copies/{newest}"#
        ));
        for (_, fact) in self.facts.iter().filter(|(time, _)| *time < promised) {
            assert!(fact.is_in(&content), "{newest} lacks {fact:?}: {report}");
        }
        promised
    }

    /// Checks that each new snapshot is complete, and that no file has changed or disappeared.
    fn check_folder(&mut self) {
        let names = fs::read_dir(self.cluster.run.path("copies"))
            .expect("a folder")
            .map(|entry| {
                entry
                    .expect("an entry")
                    .file_name()
                    .into_string()
                    .expect("text")
            })
            .filter(|name| name.starts_with("kes-"))
            .collect::<BTreeSet<_>>();
        assert!(
            self.seen.keys().all(|name| names.contains(name)),
            "{names:?}"
        );

        for name in names {
            let path = format!("copies/{name}");
            let content = fs::read(self.cluster.run.path(&path)).expect("a file");
            if name.contains(".snapshot") && !self.seen.contains_key(&name) {
                let show = format!(r#"kes cluster snapshot show --key "$1/node1/root.key" {path}"#);
                let shown = output_within(&mut self.cluster.shell(&show), WAIT_TIMEOUT);
                assert!(shown.status.success(), "{shown:?}");
            }
            assert!(
                *self.seen.entry(name).or_insert(content.clone()) == content,
                "{path}"
            );
        }
    }
}

#[test]
#[ignore = "needs a mount namespace"]
fn random_backups_keep_what_they_promise() {
    if rerun_in_namespace() {
        return;
    }

    let mut game = Game::start();
    for round in 0..number_from_env("KES_BACKUP_ROUNDS").unwrap_or(12) {
        let step = *game.random.pick(&STEPS);
        eprintln!("step: {step}");
        game.play(step, round);
        game.back_up();
    }
    until_complete(&game.cluster);
    game.lose_and_restore();
}
