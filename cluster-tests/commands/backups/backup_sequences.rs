//! Mixes `kes backup` with changes and failures, and checks each of its successes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant};

use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use regex_lite::{Captures, Regex};
use rustix::process::Signal;
use serde_json::Value;

use super::backup::{JOB, grant, init, until_complete};
use crate::commands::new_cluster::NewCluster;
use crate::harness::machine::mount::{Mount, rerun_in_namespace};
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::{fault_seed, number_from_env};
use crate::harness::server::{Server, output_within};
use crate::harness::services::moto::Moto;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const STEPS: [&str; 20] = [
    "create",
    "create",
    "rotate",
    "grant",
    "revoke",
    "revoke",
    "kill",
    "replace",
    "member",
    "quorum",
    "restore",
    "kill-job",
    "fill",
    "edit",
    "edit",
    "remove",
    "old-disk",
    "slow-bucket",
    "prune",
    "quiet",
];

/// Length of the quiet period that the step `quiet` adds to the calendar of the test.
const QUIET_SECONDS: i64 = 9 * 24 * 3600;

/// Start of that calendar: the first of a month, so that the rule for months saves no file at first.
const CALENDAR_START: &str = "2030-01-01T00:00:00Z";

/// Format of the time in the name of a snapshot.
const NAME_TIME: &str = "%Y%m%dT%H%M%SZ";

/// Prints everything that a restore must bring back, as a stream of JSON values.
const WHOLE_STATE: &str = "kes key ls --deleted --json; kes identity ls --long --json
    for key in $(kes key ls -q); do kes key info --json $key; done
    for policy in $(kes policy ls -q); do kes policy show --json $policy; done";

/// Changes that add no key material. `KEY` stands for a key.
const EDITS: [&str; 6] = [
    "disable KEY",
    "enable KEY",
    "edit --deletion-allowed false KEY",
    "edit --deletion-allowed true --tag owner=KEY KEY",
    "edit --description text KEY",
    "rotate --every 90d KEY",
];

/// Removes the fields that change without a command, such as the last uses, from `value`.
fn remove_clocks(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_clocks),
        // The configured admin has the time of the node's start.
        Value::Object(fields) if fields.get("admin") == Some(&Value::Bool(true)) => {
            fields.remove("created_at");
        }
        Value::Object(fields) => {
            fields.retain(|name, _| {
                !["use", "next_", "until", "expires"]
                    .iter()
                    .any(|part| name.contains(part))
            });
            fields.values_mut().for_each(remove_clocks);
        }
        _ => {}
    }
}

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

/// Matches the time in the name of a snapshot.
fn name_time_pattern() -> Regex {
    Regex::new(r"\d{8}T\d{6}Z").expect("a pattern")
}

/// Returns the first time in `name`.
fn time_in(name: &str) -> Timestamp {
    let text = name_time_pattern().find(name).expect("a time").as_str();
    let time = DateTime::strptime(NAME_TIME, text).expect("a time");
    Offset::UTC.to_timestamp(time).expect("a time")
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
    /// Keys that the cluster has lost with an old disk. Only the folder has them.
    lost_keys: Vec<String>,
    started_at: Timestamp,
    /// For each quiet period, the time in the name of the last file before it.
    quiet_after: Vec<Timestamp>,
    /// Files that the job has confirmed since the last quiet period, and so in the last seven days.
    confirmed: BTreeSet<String>,
    random: Rng,
    _folder: Mount,
    cluster: NewCluster,
}

impl Game {
    fn start() -> Self {
        let started_at = Timestamp::now() - SignedDuration::from_mins(1);
        let cluster = init(3);
        fs::create_dir(cluster.run.path("copies")).expect("created");
        let servers = [1, 2, 3].map(|node| Some(cluster.start(node)));
        grant(&cluster);
        cluster.succeeds("kes key create rotated edited");

        let mut game = Self {
            servers,
            is_third_removed: false,
            facts: Vec::new(),
            granted: Vec::new(),
            seen: BTreeMap::new(),
            lost_keys: Vec::new(),
            started_at,
            quiet_after: Vec::new(),
            confirmed: BTreeSet::new(),
            random: Rng::new(fault_seed()),
            _folder: Mount::tmpfs(&cluster.run.path("copies"), "size=8m"),
            cluster,
        };
        until_complete(&game.cluster);
        game.move_keys_out_and_back();
        game
    }

    /// Runs two cut-overs. They come first, because no rotated or protected key can move out.
    fn move_keys_out_and_back(&mut self) {
        let configs = r#""$1"/node?/config.yml"#;
        self.cluster.succeeds(&format!(
            r#"sed -i "s|^cluster:|keystore: {{fs: {{path: $PWD/keys}}}}\n&\n  migrate: true|" {configs}; kes reload"#
        ));
        for (round, direction) in [(1001, "to-keystore"), (1002, "into-cluster")] {
            self.cluster
                .succeeds(&format!("kes cluster migrate {direction}"));
            let step = *self.random.pick(&["grant", "revoke"]);
            self.play(step, round);
            self.cluster
                .until_printed("kes cluster migrate cut-over && echo finished", "finished");

            // The first success after the keys have come in must have them.
            let newest = match direction {
                "into-cluster" => self.json(&format!("{JOB} --json"))["newest"].to_string(),
                _ => until_complete(&self.cluster),
            };
            let report = self.json(&format!(
                r#"kes backup --json --check {newest} --from "$1""#
            ));
            assert_eq!(
                report["keys_elsewhere"],
                direction == "to-keystore",
                "{report}"
            );
        }
        self.cluster
            .succeeds(&format!("sed -i '/^keystore:/d; /^  migrate:/d' {configs}"));
        (0..3).for_each(|node| self.kill(node));
        self.revive();
    }

    /// Takes all disks back to a time before a key that the folder has.
    fn use_old_disks(&mut self, name: String) {
        self.complete_members();
        (0..3).for_each(|node| self.kill(node));
        self.cluster
            .succeeds(r#"rm -rf old; mkdir old; cp -a "$1"/node? old"#);
        self.revive();
        self.cluster.succeeds(&format!("kes key create {name}"));
        until_complete(&self.cluster);

        (0..3).for_each(|node| self.kill(node));
        self.cluster
            .succeeds(r#"rm -r "$1"/node?; cp -a old/node? "$1""#);
        self.revive();
        self.cluster
            .until_printed(JOB, "may have the last copy of a key");
        self.lost_keys.push(name);
        self.prune();
    }

    /// Lets the nodes write to a bucket that stalls. That must not extend what the job tolerates.
    fn stall_bucket(&mut self, round: u64) {
        self.complete_members();
        let store = Moto::start();
        let section = format!(
            "s3: {{url: s3://backups/kes, endpoint: {}, credentials: {{accesskey: a, secretkey: b}}}}",
            store.url()
        );
        let edit =
            |script: &str| format!(r#"sed -i -E '{script}' "$1"/node?/config.yml; kes reload"#);
        self.cluster
            .succeeds(&format!("curl -sf -X PUT {}/backups", store.url()));
        self.cluster
            .succeeds(&edit(&format!("s|^    directory: .*|#&\\n    {section}|")));

        for round in [round + 2000, round + 3000] {
            until_complete(&self.cluster);
            store.signal(Signal::STOP);
            self.play("create", round);
            self.cluster
                .until_printed(&format!("{JOB} --timeout 0s"), "is not complete");
            store.signal(Signal::CONT);
            self.back_up();
        }
        until_complete(&self.cluster);
        self.cluster
            .succeeds(&edit("/^    s3: /d; s|^#(    directory: )|\\1|"));
    }

    /// Lets more than a week pass without a change, and then purges a key by mistake.
    fn purge_after_quiet_week(&mut self, name: &str) {
        self.complete_members();
        self.cluster.succeeds(&format!("kes key create {name}"));
        let last = until_complete(&self.cluster);

        self.quiet_after.push(time_in(&last));
        self.confirmed = BTreeSet::from([last.clone()]);
        self.cluster.succeeds(&format!(
            "kes key rm --force {name}; kes key purge --yes --skip-member-check {name}"
        ));

        // Wait for the verdict on the last file, without which no pruning would delete it.
        let last = last.trim_start_matches("copies/");
        wait_for("a verdict", WAIT_TIMEOUT, || {
            self.cluster
                .succeeds("kes key edit --description $RANDOM rotated");
            until_complete(&self.cluster);
            let index = self.json("cat copies/*.index.json");
            (index["files"][last]["is_superseded"] != false).then_some(())
        });
        self.prune_by_calendar();
    }

    /// Replaces each time in `text` by its time in a calendar with the quiet periods.
    fn with_calendar_times(&self, text: &str) -> String {
        let start = CALENDAR_START.parse::<Timestamp>().expect("a time");
        let replace = |found: &Captures<'_>| {
            let time = time_in(&found[0]);
            let periods = self.quiet_after.iter().filter(|last| **last < time);
            let quiet = SignedDuration::from_secs(periods.map(|_| QUIET_SECONDS).sum());
            let moved = start + time.duration_since(self.started_at) + quiet;
            moved.strftime(NAME_TIME).to_string()
        };
        name_time_pattern().replace_all(text, replace).into_owned()
    }

    /// Prunes a copy of the folder, whose names have the times of the calendar. Each state that was
    /// confirmed in the last seven days must still open.
    fn prune_by_calendar(&self) {
        self.cluster.succeeds("rm -rf aged; mkdir aged");
        for name in self.cluster.succeeds("cd copies; ls -d kes-*").lines() {
            let path = |folder: &str, name: &str| self.cluster.run.path(folder).join(name);
            let mut content = fs::read(path("copies", name)).expect("a file");
            if name.ends_with(".index.json") {
                let index = String::from_utf8(content).expect("text");
                content = self.with_calendar_times(&index).into_bytes();
            }
            fs::write(path("aged", &self.with_calendar_times(name)), content).expect("written");
        }

        self.cluster.succeeds("kes backup --prune aged");
        for path in &self.confirmed {
            let aged = self.with_calendar_times(&path.replace("copies/", "aged/"));
            // The wildcard matches a mark that the file may have by now.
            self.cluster.succeeds(&format!(
                r#"set -- "$1" {aged}*; kes cluster snapshot show --key "$1/node1/root.key" "$2""#
            ));
        }
    }

    /// Prunes the folder as if all files were old. No key may lose its last copy.
    fn prune(&mut self) {
        until_complete(&self.cluster);
        self.check_folder();
        self.prune_by_calendar();
        self.confirmed.clear();

        let report = self.json(
            r#"sed -i -E '/"confirmed"/s/-20[0-9]{2}/-2999/' copies/*.index.json; kes backup --json --prune copies"#,
        );
        for name in report["deleted"].as_array().expect("names") {
            self.seen.remove(name.as_str().expect("a name"));
        }
        eprintln!("pruned: {report}");

        let show = r#"for file in copies/*.snapshot*; do kes cluster snapshot show --key "$1/node1/root.key" $file; done"#;
        let contents = self.cluster.succeeds(show);
        let current = self.cluster.succeeds("kes key ls -q");
        for name in current
            .lines()
            .chain(self.lost_keys.iter().map(String::as_str))
        {
            let mut words =
                contents.split(|character: char| character != '-' && !character.is_alphanumeric());
            assert!(words.any(|word| word == name), "{name} is lost");
        }
    }

    fn whole_state(&self) -> Vec<Value> {
        let text = self.cluster.succeeds(WHOLE_STATE);
        let values = serde_json::Deserializer::from_str(&text).into_iter();
        let mut values = values.collect::<Result<Vec<_>, _>>().expect("JSON");
        values.iter_mut().for_each(remove_clocks);
        values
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
            "edit" => {
                self.revive();
                let edit = self.random.pick(&EDITS).replace("KEY", "edited");
                self.cluster
                    .succeeds(&format!("kes key {edit} || [ $? = 3 ]"));
            }
            "remove" => {
                self.revive();
                self.cluster.succeeds(&format!("kes key create {name}"));
                until_complete(&self.cluster);
                self.cluster.succeeds(&format!("kes key rm --force {name}"));
                if *self.random.pick(&[true, false]) {
                    self.cluster
                        .succeeds(&format!("kes key purge --yes --skip-member-check {name}"));
                }
            }
            "old-disk" => self.use_old_disks(name),
            "slow-bucket" => self.stall_bucket(round),
            "prune" => self.prune(),
            "quiet" => self.purge_after_quiet_week(&name),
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

    /// Destroys all nodes with their snapshots, and restores the folder. The whole state must be back.
    fn lose_and_restore(&mut self) {
        self.complete_members();
        until_complete(&self.cluster);
        self.back_up();
        let model = self.whole_state();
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
        assert_eq!(self.whole_state(), model);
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

    /// Runs the job, which must succeed, and checks the changes that it promises.
    fn back_up(&mut self) {
        let began = Instant::now();
        let report = self.json(&format!("{JOB} --json"));
        let lag = Duration::from_secs(report["lag_seconds"].as_u64().expect("seconds"));
        // The limit is three pauses, however long the last file has taken.
        assert!(lag.as_secs() <= 3, "{report}");
        let promised = began.checked_sub(lag).expect("a time");

        self.check_folder();
        let newest = self
            .seen
            .keys()
            .rfind(|name| name.ends_with(".snapshot"))
            .expect("a snapshot");
        assert_eq!(report["newest"], format!("copies/{newest}"));
        self.confirmed.insert(format!("copies/{newest}"));

        let content = self.json(&format!(
            r#"kes cluster snapshot show --json --key "$1/node1/root.key" copies/{newest}"#
        ));
        for (_, fact) in self.facts.iter().filter(|(time, _)| *time < promised) {
            assert!(fact.is_in(&content), "{newest} lacks {fact:?}: {report}");
        }
    }

    /// Checks that each new snapshot is complete, and that no file has changed or disappeared. It may get a mark.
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
            .filter(|name| name.starts_with("kes-") && !name.ends_with(".index.json"))
            .collect::<BTreeSet<_>>();
        self.seen = std::mem::take(&mut self.seen)
            .into_iter()
            .map(|(name, content)| {
                let found = [name.clone(), format!("{name}.unverified")]
                    .into_iter()
                    .find(|name| names.contains(name));
                (
                    found.unwrap_or_else(|| panic!("{name} is missing in {names:?}")),
                    content,
                )
            })
            .collect();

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
    let rounds = number_from_env("KES_BACKUP_ROUNDS").unwrap_or(8);
    let mut steps = (0..rounds)
        .map(|_| *game.random.pick(&STEPS))
        .collect::<Vec<_>>();
    for step in ["edit", "remove", "old-disk", "slow-bucket", "quiet"] {
        let position = *game.random.pick(&(0..=steps.len()).collect::<Vec<_>>());
        steps.insert(position, step);
    }

    for (round, step) in (0..).zip(steps) {
        eprintln!("step: {step}");
        game.play(step, round);
        game.back_up();
    }
    game.prune();
    game.lose_and_restore();
}
