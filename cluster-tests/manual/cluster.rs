//! Follows the manual for a three-node cluster: bootstrap, everyday operation, loss of a majority, and loss of all
//! disks.

use super::reader::{Manual, Reader};
use crate::harness::ports::free_ports;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const PAGE: &str = "deploy/cluster.md";
const PRODUCTION: &str = "guide/production.md";
const KEYS: &str = "guide/keys.md";
const RUN: &str = "guide/run.md";
const MEMBERS: &str = "operate/members.md";
/// Start of the blocks that make the reader the admin.
const AS_ADMIN: &str = ". kes-cluster/admin.env";
/// Start of the block that restores a snapshot.
pub(super) const RESTORE: &str = ". kes-cluster/admin.env\nkes cluster snapshot restore";
const NODES: std::ops::RangeInclusive<usize> = 1..=4;

/// An operator who works on four machines. The fourth runs no node at first.
struct Operator<'a> {
    reader: Reader<'a>,
    /// API port of all nodes, each of which has its own loopback address. The cluster port is the next one.
    port: u16,
}

impl Operator<'_> {
    /// Switches to the machine of `node`, by mapping the manual's paths and addresses to that node's.
    fn switch_to_node(&mut self, node: usize) -> &mut Self {
        let own = self
            .reader
            .run
            .path(&format!("node{node}"))
            .display()
            .to_string();
        let backups = self.reader.run.path("backups").display().to_string();
        let (api, peers) = (self.port, self.port + 1);

        let mut places = NODES
            .map(|node| {
                (
                    format!("node{node}.example.org"),
                    format!("127.0.0.1{node}"),
                )
            })
            .collect::<Vec<_>>();
        // These hosts only go into the inventory, because this test runs no playbook.
        for host in ["backup", "minio1", "minio2", "minio3", "minio4"] {
            places.push((format!("{host}.example.org"), format!("{host}.invalid")));
        }
        for (there, here) in [
            ("kes init", format!("kes init --port {api}")),
            (&format!("\":{api}"), format!("\"127.0.0.1{node}:{api}")),
            (&format!("\":{peers}"), format!("\"127.0.0.1{node}:{peers}")),
            (":7373", format!(":{api}")),
            (":7374", format!(":{peers}")),
            (" -o kes -g kes", String::new()),
            // The reader answers at a terminal.
            (
                "kes key purge my-key",
                "kes key purge --yes my-key".to_owned(),
            ),
            ("kes-cluster/node1", format!("kes-cluster/node{node}")),
            ("/var/lib/kes/data", format!("{own}/data")),
            ("/var/backups/kes", format!("{own}/backups")),
            ("/etc/kes/", format!("{own}/")),
            ("/etc/kes-access", format!("{own}/access")),
            ("/var/log/kes", format!("{own}/log")),
            ("/mnt/backup", backups),
            ("kes-2026-12-01", "kes-2*".to_owned()),
        ] {
            places.push((there.to_owned(), here));
        }
        self.reader.places = places;
        self
    }

    fn follow(&mut self, page: &str, start: &str) -> String {
        self.reader.run_block(page, start)
    }

    /// Writes the configuration of a node with an empty data directory.
    fn configure(&mut self, node: usize) {
        self.switch_to_node(node);
        for directory in ["log", "backups"] {
            self.reader
                .run
                .write(&format!("node{node}/{directory}/empty"), "");
        }
        self.follow(PAGE, "sudo install");
        // Replace the section of `kes init --audit` with that of the manual.
        self.replace_in_config(node, "\naudit:", "\nx-audit:");
        let audit = self
            .reader
            .manual
            .block("operate/audit.md", "audit:\n  file:\n    path: ");
        self.adapt_file(&format!("node{node}/config.yml"), &format!("\n{audit}"));
    }

    /// Appends `more` to a file that `kes init` has written, and gives it the paths and addresses of this test.
    fn adapt_file(&self, name: &str, more: &str) {
        let text = self.reader.run.read(name) + more;
        self.reader
            .run
            .write(name, self.reader.apply_replacements(&text));
    }

    /// Replaces `from` with `to` in the configuration of a node.
    fn replace_in_config(&self, node: usize, from: &str, to: &str) {
        let name = format!("node{node}/config.yml");
        let config = self.reader.run.read(&name);
        assert!(config.contains(from), "{config}");
        self.reader.run.write(&name, config.replace(from, to));
    }

    /// Starts `nodes` and waits until all servers are running.
    fn start(&mut self, nodes: &[usize]) {
        for node in nodes {
            let config = self.reader.run.path(&format!("node{node}/config.yml"));
            self.reader.start_server(&config.display().to_string());
        }
        self.reader.until_servers_run();
    }

    fn until_status(&self, is_good: impl Fn(&str) -> bool) {
        wait_for("a healthy cluster", WAIT_TIMEOUT, || {
            is_good(&self.reader.assert_works("kes cluster status || true")).then_some(())
        });
    }

    /// Moves a node's data directory aside, as if its disk had been lost or replaced.
    fn replace_disk(&self, node: usize) {
        let data = self.reader.run.path(&format!("node{node}/data"));
        std::fs::rename(&data, data.with_extension("old")).expect("rename");
    }
}

pub(super) fn follow(manual: &Manual) {
    let mut operator = Operator {
        reader: Reader::new(manual),
        port: free_ports(2),
    };
    bootstrap(&mut operator);
    everyday_operation(&mut operator);
    change_members(&mut operator);
    copy_data_directory(&mut operator);
    lose_majority(&mut operator);
    lose_all_disks(&mut operator);
}

fn bootstrap(operator: &mut Operator<'_>) {
    operator.switch_to_node(1).follow(PRODUCTION, "kes init");
    operator.reader.assert_works(
        "printf '%s:\\n  enabled: true\\n' transit aws_kms | tee -a kes-cluster/*/config.yml",
    );

    for node in 1..=3 {
        operator.configure(node);
    }
    operator.switch_to_node(1).start(&[1, 2, 3]);
    operator.follow(PRODUCTION, AS_ADMIN);
    operator.follow(PAGE, &format!("{AS_ADMIN} && kes cluster status"));
    operator.until_status(|status| status.contains("Level      6"));
}

fn everyday_operation(operator: &mut Operator<'_>) {
    operator
        .reader
        .assert_works("kes access grant backup --preset backup");
    for (page, start) in [
        ("operate/server.md", "kes server --config"),
        ("operate/server.md", "kes status --check live"),
        ("connect/kubernetes-secrets.md", "kes key create kubernetes"),
        (RUN, ". kes-cluster/admin.env\nkes status"),
        (KEYS, "kes audit search --key"),
        ("operate/audit.md", "kes audit key"),
        ("operate/audit.md", "kes audit verify"),
    ] {
        operator.follow(page, start);
    }

    operator.reader.assert_works("kes key create my-key");
    operator.follow(KEYS, "kes key rotate my-key");
    operator.follow("use/keys.md", "kes key info my-key");
    operator.follow("use/keys.md", "kes key version rm my-key");
    operator.follow(KEYS, "kes key disable my-key");
    operator.follow(KEYS, "kes key edit --deletion-allowed true");
    operator.follow(KEYS, "kes key restore my-key");

    let manual = operator.reader.manual;
    let one_of_these = manual.block("use/keys.md", "kes key restore --add my-key");
    for command in one_of_these.lines() {
        let commands = format!("kes key rm my-key; kes key create my-key; {command}");
        operator.reader.assert_works(&commands);
    }

    operator.follow("use/keys.md", "kes key rm my-key");
    operator.follow("use/keys.md", "kes cluster erase");
}

fn change_members(operator: &mut Operator<'_>) {
    operator.follow(MEMBERS, "kes cluster add");
    operator.configure(4);
    operator.switch_to_node(1).start(&[4]);
    operator.reader.assert_works("kes cluster add node4");
    operator.until_status(|status| status.matches(" yes ").count() == 4);
    operator.follow(MEMBERS, "kes cluster remove node4");
    operator.reader.stop_servers();
    operator.replace_disk(3);
    operator.start(&[1, 2, 3]);
    operator.follow(MEMBERS, "kes cluster replace node3");
    operator.follow(RUN, AS_ADMIN);
    operator.follow("operate/upgrades.md", "kes status --check ready");
    operator
        .until_status(|status| status.contains("healthy") && status.matches(" yes ").count() == 3);
    operator.reader.assert_works("mkdir ../backups");
}

/// Gives nodes 1 and 2 the data of node 3, which is the remedy after their disks were replaced with old copies.
fn copy_data_directory(operator: &mut Operator<'_>) {
    operator.reader.stop_servers();
    for node in [1, 2] {
        let reader = &mut operator.switch_to_node(node).reader;
        reader
            .places
            .push(("/mnt/node3/data".to_owned(), "../node3/data".to_owned()));
        reader.run_block("repair/recovery.md", "cp -aT /mnt/node3/data");
        // Later steps use the name `data.old` again.
        std::fs::remove_dir_all(reader.run.path(&format!("node{node}/data.old")))
            .expect("the former directory");
    }
    operator.switch_to_node(1).start(&[1, 2, 3]);
    operator.until_status(|status| status.contains("healthy"));
    operator.reader.assert_works("kes key dek kubernetes");
}

/// Nodes 2 and 3 have lost their disks. The disk of node 2 is found later.
fn lose_majority(operator: &mut Operator<'_>) {
    let page = "repair/recovery.md";
    operator.reader.stop_servers();
    operator.follow(page, "kes cluster recover --config /etc/kes/config.yml");
    operator.follow(page, "sudo -u kes kes cluster recover");
    operator.replace_disk(2);
    operator.start(&[1]);
    operator.switch_to_node(2).follow(
        page,
        "kes cluster recover --config /etc/kes/config.yml --data",
    );
    operator
        .switch_to_node(1)
        .follow("operate/merge.md", "kes cluster snapshot merge");
}

fn lose_all_disks(operator: &mut Operator<'_>) {
    operator.reader.assert_works("kes key create saved");
    operator.follow("connect/vault-transit.md", "kes access grant");
    operator.follow("connect/aws-kms.md", "kes access grant");
    let secrets = aws_secrets(operator);
    operator.follow("operate/backup.md", "kes cluster snapshot save");
    rehearse_restore(&operator.reader);

    operator.reader.stop_servers();
    for node in 1..=3 {
        for name in ["data", "data.old"] {
            let data = operator.reader.run.path(&format!("node{node}/{name}"));
            if data.exists() {
                std::fs::remove_dir_all(data).expect("remove");
            }
        }
        operator.replace_in_config(
            node,
            "aws_kms:\n  enabled: true",
            "aws_kms:\n  enabled: false",
        );
    }

    operator.start(&[1, 2, 3]);
    // The nodes find their former snapshots, and wait.
    operator.reader.assert_works("kes cluster bootstrap");
    operator.until_status(|status| status.contains("healthy"));
    operator.follow("operate/restore.md", RESTORE);
    let keys = operator.reader.assert_works("kes key ls");
    assert!(keys.contains("saved"), "{keys}");

    let after = aws_secrets(operator);
    assert_eq!(
        after, secrets,
        "clients of the AWS KMS API have other secrets"
    );

    operator
        .reader
        .assert_works("k=aws-kms-clients; kes key edit --deletion-allowed true $k && kes key rm $k && kes key create $k");
    let replaced = aws_secrets(operator);
    assert_ne!(replaced, secrets, "the secrets come from the former key");

    let identity = operator
        .reader
        .assert_works("kes identity of archive-access/apikey");
    operator
        .reader
        .places
        .push(("IDENTITY".to_owned(), identity));
    operator.follow("connect/aws-kms.md", "kes identity aws --replace");
    assert_ne!(aws_secrets(operator), replaced, "no secret was replaced");
}

/// Returns the replacements for a restore of the file `snapshot`, with the directory `kept/kes-cluster`.
pub(super) fn kept_places(snapshot: &str) -> Vec<(String, String)> {
    let places = [
        ("/mnt/backup/kes-2026-12-01", snapshot),
        ("/mnt/backup", snapshot),
    ];
    places
        .map(|(there, here)| (there.to_owned(), here.to_owned()))
        .into()
}

/// Restores the saved snapshot on another machine, while the cluster of `real` keeps running.
fn rehearse_restore(real: &Reader<'_>) {
    let mut reader = Reader::new(real.manual);
    reader.places = vec![
        (
            "kes init --root-key".to_owned(),
            format!("kes init --port {} --root-key", free_ports(2)),
        ),
        (
            "--from /mnt/backup".to_owned(),
            "<stored --from folder".to_owned(),
        ),
        ("/mnt/backup".to_owned(), "kes-2*".to_owned()),
    ];
    // These nodes were not made by `kes init`, so write a directory with their root key.
    reader.assert_works(&format!(
        "cp '{}'/{{node1/root.key,backups/kes-2*}} .; mkdir folder admin; cd admin
        kes init --root-key ../root.key; kes cluster save-id --id {}
        kes recovery-key new; mv kes-cluster/recovery.key ../stored; kes recovery-key confirm <../stored
        kes backup --only-directory ../folder; cd ..",
        real.run.dir().display(),
        "0".repeat(32)
    ));
    reader.run_block("operate/restore.md", "kes init --from /mnt/backup");
    assert!(
        reader
            .run_block("operate/restore.md", ". rehearsal/admin.env")
            .contains("saved")
    );
}

/// Returns the credentials for clients of the AWS KMS API.
fn aws_secrets(operator: &Operator<'_>) -> Vec<String> {
    let printed = operator
        .reader
        .assert_works("kes identity aws archive-access/apikey");
    printed
        .lines()
        .filter(|line| line.starts_with("AWS_"))
        .map(str::to_owned)
        .collect()
}
