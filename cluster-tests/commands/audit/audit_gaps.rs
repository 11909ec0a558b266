//! Tests that `kes audit search` either has the clients' own count, or names what it lacks.

use std::collections::BTreeSet;

use rustix::process::Signal;

use crate::commands::new_cluster::NewCluster;
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::fault_seed;
use crate::harness::server::{Server, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Nothing,
    Restart,
    Crash,
    Leave,
    LostDisk,
    LostLog,
    RestoredLog,
    RunWithoutLog,
}

fn stop(server: &mut Server) {
    server.signal(Signal::TERM);
    server.wait_for_exit(WAIT_TIMEOUT);
}

/// Waits for the next second, and returns the flag for a period that begins with it.
fn new_period(cluster: &NewCluster) -> String {
    let now = || cluster.succeeds("date -u +%FT%TZ");
    let began = now();
    let next = wait_for("the next second", WAIT_TIMEOUT, || {
        Some(now()).filter(|time| *time > began)
    });
    format!("--since {}", next.trim())
}

struct Scenario {
    cluster: NewCluster,
    servers: [Server; 3],
    rng: Rng,
    /// Number of data keys that the clients have received.
    uses: u64,
}

impl Scenario {
    fn address(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.cluster.port_of(node))
    }

    fn use_key(&mut self, node: u16) {
        let (count, address) = (self.rng.within(1..5), self.address(node));
        self.cluster.succeeds(&format!("kes status --wait --server {address}; for _ in $(seq {count}); do kes key dek -s {address} k; done"));
        self.uses += count;
    }

    /// Runs `script` in the directory of the stopped `node`, and starts the node.
    fn start_after(&mut self, node: u16, script: &str) {
        self.cluster
            .succeeds(&format!(r#"cd "$1/node{node}"; {script}"#));
        self.servers[usize::from(node - 1)] = self.cluster.start(node);
    }

    fn cause(&mut self, event: Event, node: u16) {
        let index = usize::from(node - 1);
        let other = self.address(node % 3 + 1);
        if event == Event::Leave {
            self.cluster
                .succeeds(&format!("kes cluster leave -s {}", self.address(node)));
        }

        match event {
            Event::Nothing => return,
            Event::Crash | Event::LostDisk => self.servers[index].kill(),
            _ => stop(&mut self.servers[index]),
        }

        match event {
            Event::Leave | Event::LostDisk => {
                self.start_after(node, "rm -r data audit.jsonl*");
                let command = match event {
                    Event::Leave => format!(
                        "join node{node} 127.0.0.1:{}",
                        self.cluster.port_of(node) + 1
                    ),
                    _ => format!("replace node{node}"),
                };
                self.cluster.until_printed(
                    &format!("kes cluster {command} -s {other}; echo SUCCESS"),
                    "SUCCESS",
                );
            }
            Event::LostLog => self.start_after(node, "rm audit.jsonl*"),
            Event::RestoredLog => {
                self.start_after(node, "mkdir backup; cp -a audit.jsonl* backup");
                self.use_key(node);
                stop(&mut self.servers[index]);
                self.start_after(node, "rm audit.jsonl*; mv backup/* .");
            }
            Event::RunWithoutLog => {
                self.start_after(node, "sed -i.kept '/^audit:/,/size:/d' config.yml");
                self.use_key(node);
                stop(&mut self.servers[index]);
                self.start_after(node, "mv config.yml.kept config.yml");
            }
            _ => self.start_after(node, ":"),
        }
    }

    /// Checks that a search names exactly the nodes with `gaps`, and has all `uses` if there are none.
    fn check(&self, period: &str, uses: u64, gaps: &BTreeSet<String>) {
        let script =
            format!("kes audit search --key k --operation generate --outcome allowed {period}");
        let output = output_within(&mut self.cluster.shell(&script), WAIT_TIMEOUT);
        let [table, remarks] =
            [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));

        let count: u64 = table
            .lines()
            .filter_map(|row| row.split_whitespace().nth(5)?.parse::<u64>().ok())
            .sum();
        let named = remarks
            .lines()
            .filter_map(|line| Some(line.strip_prefix("Gap:  ")?.split_once(':')?.0.to_owned()));
        eprintln!("  found {count} of {uses} uses, gaps {gaps:?}");

        assert_eq!(&named.collect::<BTreeSet<_>>(), gaps, "{remarks}");
        assert_eq!(output.status.code(), Some(i32::from(!gaps.is_empty())));
        assert!(count == uses || count < uses && !gaps.is_empty(), "{table}");
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn each_search_has_the_count_of_the_clients_or_names_the_gap() {
    use Event::{Crash, Leave, LostDisk, LostLog, Nothing, Restart, RestoredLog, RunWithoutLog};

    let cluster = NewCluster::init_with(3, &["--audit"]);
    let servers = [1, 2, 3].map(|node| cluster.start(node));
    cluster.succeeds(r#"kes cluster status --wait; kes cluster save-id "$1"; kes key create k"#);
    let mut scenario = Scenario {
        cluster,
        servers,
        rng: Rng::new(fault_seed()),
        uses: 0,
    };

    let mut events = vec![
        Crash,
        Leave,
        LostDisk,
        LostLog,
        Restart,
        RestoredLog,
        RunWithoutLog,
    ];
    events.sort_by_cached_key(|_| scenario.rng.next());

    let mut all_gaps = BTreeSet::new();
    for event in [Nothing, Restart]
        .into_iter()
        .chain(events)
        .chain([Nothing])
    {
        let (period, before) = (new_period(&scenario.cluster), scenario.uses);
        let node = *scenario.rng.pick(&[1, 2, 3]);
        eprintln!("{event:?} at node{node}");

        (1..=3).for_each(|node| scenario.use_key(node));
        scenario.cause(event, node);
        scenario.cluster.succeeds("kes cluster status --wait");
        (1..=3).for_each(|node| scenario.use_key(node));

        let gaps = BTreeSet::from_iter(
            (![Nothing, Restart].contains(&event)).then(|| format!("node{node}")),
        );
        scenario.check(&period, scenario.uses - before, &gaps);
        all_gaps.extend(gaps);
        scenario.check("", scenario.uses, &all_gaps);
    }
}

#[test]
fn retention_is_a_gap_only_for_an_older_period_or_an_empty_result() {
    let cluster = NewCluster::init_with(1, &["--audit"]);
    let mut server = cluster.start(1);
    cluster.succeeds("kes cluster status --wait; kes key create old k");
    stop(&mut server);

    let _server = cluster.start(1);
    cluster.until_printed(
        r#"rm "$1"/node1/audit.jsonl.0*.zst; rm -f "$1"/node1/audit.jsonl.0*; echo SUCCESS"#,
        "SUCCESS",
    );
    let printed = cluster.succeeds("kes status --wait; kes key dek k; kes audit search --key k --key old --client admin --client typo 2>&1");
    for text in [
        "generate",
        "Period: the oldest record to",
        "were deleted",
        "the client \"typo\"",
    ] {
        assert!(printed.contains(text), "{printed}");
    }
    assert!(!printed.contains("the client \"admin\""), "{printed}");

    cluster.fails("kes audit search --key k --since 1w", "older files");
    cluster.fails("kes audit search --key old", "older files");
    cluster.fails(
        "kes audit search --key k --operation policy",
        "cannot match",
    );
    cluster.until_printed("kes diagnose --notes", "the audit log reaches back to 2");
    assert!(
        cluster
            .output("kes diagnose --json")
            .contains("audit_reach")
    );
    assert!(!cluster.output("kes diagnose").contains("reaches back"));
}
