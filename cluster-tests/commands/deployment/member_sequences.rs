//! Plays sequences of changes of members and certificates, and follows the advice of the commands.

use regex_lite::Regex;

use crate::commands::new_cluster::NewCluster;
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::fault_seed;
use crate::harness::server::{Server, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

/// Hides the directory from the commands that follow, as on a node's host.
const ON_HOST: &str = r#"cp "$KES_CA_FILE" copy.crt; export KES_CA_FILE=copy.crt"#;

const RENEWALS: [&str; 6] = [
    "",
    "node3",
    "--new-authority",
    "--switch",
    "--drop-old",
    "--cancel",
];

/// A cluster whose third node comes and goes.
struct Game {
    /// The process of `node3`, or `None` while that member is removed.
    third: Option<Server>,
    _others: [Server; 2],
    cluster: NewCluster,
}

impl Game {
    fn start() -> Self {
        let cluster = NewCluster::init(3);
        let [first, second, third] = [1, 2, 3].map(|node| cluster.start(node));
        cluster.until_printed("kes cluster status", "Level      6");
        cluster.succeeds("kes cluster status --wait; kes key create k");
        Self {
            third: Some(third),
            _others: [first, second],
            cluster,
        }
    }

    fn play(&mut self, step: &str) {
        let cluster = &self.cluster;
        match step {
            "remove" => {
                cluster.succeeds("kes cluster remove node3");
                self.third.take().expect("a member").kill();
                cluster.until_printed(r#"kes cluster reset "$1/node3/data""#, "moved '");
            }
            "replace" => {
                self.third.take().expect("a member").kill();
                cluster.succeeds(r#"rm -r "$1/node3/data""#);
                self.third = Some(cluster.start(3));
                cluster.succeeds("kes cluster replace node3");
            }
            "add" => {
                cluster.succeeds(r#"kes cluster add --directory "$1" --files-only node3"#);
                self.third = Some(cluster.start(3));
                cluster.succeeds(r#"kes cluster add --directory "$1" node3"#);
            }
            "join" => {
                self.third = Some(cluster.start(3));
                let port = cluster.port_of(3) + 1;
                cluster.succeeds(&format!(
                    "{ON_HOST}; kes cluster join node3 127.0.0.1:{port}"
                ));
            }
            "--cancel" => {
                self.renew("--new-authority", 0);
                self.renew(step, 0);
            }
            _ => self.renew(step, 0),
        }

        self.cluster.succeeds("kes cluster status --wait");
    }

    /// Runs `kes cert renew`. If it fails, follows its advice, and repeats it.
    fn renew(&self, arguments: &str, failures: u32) {
        let command = format!(r#"kes cert renew --directory "$1" {arguments}"#);
        let output = output_within(&mut self.cluster.shell(&command), WAIT_TIMEOUT);
        if output.status.success() {
            return self.until_certificates_are_loaded();
        }

        let error = String::from_utf8_lossy(&output.stderr);
        let pattern = Regex::new("'(?:kes cert renew ?(node3|)|(--[a-z-]+))'").expect("a pattern");
        let advice = pattern.captures(&error).filter(|_| failures < 3);
        let (_, [advice]) = advice
            .unwrap_or_else(|| panic!("{command}: {error}"))
            .extract();
        self.renew(advice, failures + 1);
        self.renew(arguments, failures + 1);
    }

    fn members(&self) -> impl Iterator<Item = u16> {
        1..=2 + u16::from(self.third.is_some())
    }

    fn until_certificates_are_loaded(&self) {
        for node in self.members() {
            let port = self.cluster.port_of(node);
            let check = format!(
                r#"export KES_CA_FILE="$1/node{node}/server.crt"; kes status --check live --server 127.0.0.1:{port}; echo is loaded"#
            );
            self.cluster.until_printed(&check, "is loaded");
        }
    }

    /// Checks that an application gets every member, and trusts it.
    fn check_clients(&self) {
        let printed = self
            .cluster
            .succeeds("kes access grant app --keys k 2>&1; kes diagnose || true");
        if printed.contains("clients reject") {
            self.renew("node3", 0);
        }

        self.cluster.succeeds("kes reload");
        for node in self.members() {
            let server = format!("127.0.0.1:{}", self.cluster.port_of(node));
            self.cluster.succeeds(&format!(
                "grep {server} app-access/env; . app-access/env; kes key dek k -s {server}"
            ));
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_member_that_returns_after_a_change_of_the_authority_is_trusted() {
    let mut game = Game::start();
    for way_back in ["add", "join"] {
        for step in [
            "remove",
            "--new-authority",
            "--switch",
            "--drop-old",
            way_back,
        ] {
            game.play(step);
        }
        game.check_clients();
    }

    for step in ["remove", "--add-name lb.example.org", "add"] {
        game.play(step);
    }
    game.cluster
        .succeeds(r#"kes cert renew --directory "$1" node3 | grep lb.example.org"#);
}

#[test]
fn a_member_does_not_return_with_rights_that_were_revoked_in_the_meantime() {
    let mut game = Game::start();
    game.play("remove");
    let identity = "a".repeat(64);
    game.cluster.succeeds(&format!(
        r#"echo 'policy: {{ app: {{ allow: [/v1/status], identities: [{identity}] }} }}' >>"$1/node3/config.yml""#
    ));

    let add = r#"kes cluster add --directory "$1" --files-only node3"#;
    game.cluster
        .fails(add, &format!("has the identity \"{identity}\""));

    game.cluster.succeeds(&format!(
        r#"sed -i '/^policy:/d; s/^tls:/&\n  proxy: {{ identities: [{identity}], header: {{ cert: X-Cert }} }}/' "$1/node3/config.yml""#
    ));
    game.cluster.fails(add, "'tls.proxy' has the identity");

    game.cluster
        .succeeds(r#"sed -i '/^  proxy:/d' "$1/node3/config.yml""#);
    game.play("add");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn random_changes_of_members_and_certificates_succeed_or_say_what_helps() {
    let mut random = Rng::new(fault_seed());
    let mut game = Game::start();
    for _ in 0..20 {
        let changes = match game.third {
            Some(_) => ["remove", "remove", "replace"],
            None => ["add", "join", "--drop-old"],
        };
        let steps = [&changes[..], &RENEWALS].concat();
        let step = *random.pick(&steps);
        eprintln!("step: {step}");
        game.play(step);
    }
    game.check_clients();
}

#[test]
fn the_cluster_id_is_saved_only_in_the_directory_of_that_cluster() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(r#"kes cluster save-id; grep '^  id:' "$1/node1/config.yml""#);

    let other = format!(
        "kes init --port {}; kes cluster save-id",
        cluster.port_of(1)
    );
    cluster.fails(&other, "has neither the admin nor a root key");
}
