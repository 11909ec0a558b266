//! Table tests of the decisions about the backup job and MinIO, with a backup host and two
//! simulated hosts of MinIO.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keswick_base::secret::{Key256, SecretBytes};
use keswick_crypto::cipher::{Cipher, RANDOM_BYTES, SecretKey};
use tempfile::TempDir;

use super::minio::{DEFAULTS_FILE, DROP_IN, Minio};
use super::*;

const VOLUMES: &str = "MINIO_VOLUMES=\"https://m{1...2}:9000/disk{1...4}\"\n";
const SERVICE_FILE: &str = "/etc/kes-access/minio/service.env";
const VARIABLES: &str = "MINIO_KMS_KES_ENDPOINT=https://127.0.0.1:7370\n\
                         MINIO_KMS_KES_CAPATH=/etc/kes-access/minio/sidecar.crt\n\
                         MINIO_KMS_KES_API_KEY=first\nMINIO_KMS_KES_KEY_NAME=minio-default\n";
const OLD_KES: &str = "MINIO_KMS_KES_ENDPOINT=https://kes:7373\nMINIO_KMS_KES_API_KEY=old\n\
                       MINIO_KMS_KES_KEY_NAME=minio-default";

/// The cluster's default key consists of this byte.
const CLUSTER_KEY: u8 = 1;

fn key(byte: u8) -> SecretKey {
    SecretKey::new(Cipher::Aes256, Key256::new([byte; 32]))
}

fn static_key(name: &str, byte: u8) -> String {
    format!(
        "MINIO_KMS_SECRET_KEY={name}:{}",
        STANDARD.encode([byte; 32])
    )
}

/// What `inspect-service.sh` finds on a host.
#[derive(Default, Clone)]
struct Host {
    facts: BTreeSet<String>,
    files: BTreeMap<String, String>,
    is_down: bool,
}

impl Host {
    fn with_minio() -> Self {
        let mut host = Self::default();
        for fact in [
            "unit:minio",
            "minio/program:minio",
            "minio/reads:/etc/default/minio",
        ] {
            host.add(fact);
        }
        host.append(DEFAULTS_FILE, VOLUMES);
        host.start_minio();
        host
    }

    fn add(&mut self, fact: &str) {
        self.facts.insert(fact.to_owned());
    }

    fn append(&mut self, file: &str, line: &str) {
        *self.files.entry(file.to_owned()).or_default() += &format!("{}\n", line.trim_end());
    }

    fn report(&self) -> SecretText {
        let files = self
            .files
            .iter()
            .map(|(path, text)| format!("file:{} {path}", STANDARD.encode(text)));
        let lines = self.facts.iter().cloned().chain(files).collect::<Vec<_>>();
        SecretText(lines.join("\n") + if self.is_down { "" } else { "\nend" })
    }

    fn start_minio(&mut self) {
        let report = Report::parse(&self.report().0).unwrap();
        let variables = Minio::find("", &report).unwrap().configured();
        let lines = variables
            .values()
            .into_iter()
            .map(|(name, value)| format!("{name}={value}\n"));
        self.files
            .insert("minio/running".to_owned(), lines.collect());
    }

    /// Changes the host as `install.sh` and `change-service.sh` do.
    fn apply(&mut self, tasks: &Tasks) {
        self.is_down |= tasks.error.is_some();
        if tasks.needs_package {
            self.add("package");
        }
        for line in tasks.input.0.lines().filter(|_| tasks.error.is_none()) {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["credential" | "defaults", path, _, content] => {
                    let text = String::from_utf8(STANDARD.decode(content).unwrap()).unwrap();
                    self.files.insert(path.to_owned(), text);
                }
                ["drop-in", ..] => {
                    self.add(&format!("minio/reads:{SERVICE_FILE}"));
                    self.append("minio/environment", "MINIO_KMS_AUTO_ENCRYPTION=on");
                }
                ["mark", mark] => self.add(&format!("pending:{mark}")),
                ["start-timer"] => self.add("timer"),
                ["restart-sidecar" | "reload-sidecar"] => {
                    self.add("sidecar");
                    self.add("sidecar-ready");
                    self.facts.remove("pending:reload");
                }
                ["restart-minio", _] => {
                    self.start_minio();
                    self.facts.remove("pending:restart");
                }
                _ => {}
            }
        }
    }
}

/// The hosts, the cluster, and the files on the operator's machine.
struct Site {
    backup: Host,
    minio: [Host; 2],
    request: Request,
    cluster: ClusterFacts,
    /// Content of `minio-access`.
    files: BTreeMap<&'static str, String>,
    /// The stage before which a run is interrupted.
    stop_at: Option<Stage>,
    has_backup_group: bool,
    directory: TempDir,
}

impl Site {
    /// Returns a new cluster, and a MinIO without a key. The operator allows its restart.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let package = directory.path().join("keswick.deb");
        std::fs::write(&package, "").unwrap();
        let files = [
            ("apikey", "first"),
            ("service.env", VARIABLES),
            ("sidecar.yml", "nodes"),
        ];
        Self {
            backup: Host::default(),
            minio: [Host::with_minio(), Host::with_minio()],
            request: Request {
                may_restart: true,
                package,
                ..Request::default()
            },
            cluster: ClusterFacts {
                id: "ours".to_owned(),
                ..ClusterFacts::default()
            },
            files: files.map(|(name, text)| (name, text.to_owned())).into(),
            stop_at: None,
            has_backup_group: true,
            directory,
        }
    }

    /// Gives MinIO further variables on all hosts, and restarts it.
    fn set(&mut self, lines: &str) -> &mut Self {
        for host in &mut self.minio {
            host.append(DEFAULTS_FILE, lines);
            host.start_minio();
        }
        self
    }

    fn grant(&mut self, application: Application) -> &mut Self {
        self.cluster.has_any_policy = true;
        self.cluster.granted.push(application);
        self.cluster.with_directory.push(application);
        self
    }

    fn granted(&mut self) -> &mut Self {
        self.grant(Application::Minio)
    }

    fn deployed(&mut self) -> &mut Self {
        assert!(self.run().contains("restart minio"));
        self
    }

    fn give_data_key(&mut self, byte: u8) {
        let ciphertext = key(byte).seal(&[0; RANDOM_BYTES], b"key", &[]).unwrap();
        let json = format!(
            "\u{feff}{{\"plaintext\":\"a2V5\",\"ciphertext\":\"{}\"}}\r\n",
            STANDARD.encode(ciphertext)
        );
        self.request.old_data_key = self.directory.path().join("dek.json");
        std::fs::write(&self.request.old_data_key, json).unwrap();
    }

    /// Does what [`run`] does, with a simulated cluster.
    fn plan(&mut self, stage: Stage) -> Plan {
        let mut request = std::mem::take(&mut self.request);
        request.stage = stage;
        request.backup = [("b".to_owned(), self.backup.report())].into();
        request.backup.retain(|_, _| self.has_backup_group);
        request.store = ["m1", "m2"]
            .map(str::to_owned)
            .into_iter()
            .zip(self.minio.iter().map(Host::report))
            .collect();
        let inventory = Inventory::new(&request);

        let mut plan = Plan::default();
        if !plan.add_without_cluster(&inventory) {
            let [store_access, backup_access] =
                [Application::Minio, Application::Backup].map(|application| {
                    if grants::decide(application, &inventory, &self.cluster)? == Grant::Create {
                        plan.changes.push(format!("grant {}", application.name()));
                        self.grant(application);
                    }
                    let files = self.files.iter().map(|(name, text)| {
                        ((*name).to_owned(), SecretBytes::new(text.clone().into()))
                    });
                    Ok(Access(files.collect()))
                });
            let store =
                refusals::check(&inventory, &self.cluster, store_access).and_then(|allowed| {
                    let fails = |proof: &&KeyProof| {
                        key(CLUSTER_KEY).open(&proof.ciphertext, &[]).ok().as_ref()
                            != Some(&proof.plaintext)
                    };
                    match allowed.proofs.iter().find(fails) {
                        Some(proof) => Err(proof.refusal.clone()),
                        None => Ok(allowed),
                    }
                });
            plan.deploy(&inventory, &self.cluster, &backup_access, &store);
        }
        self.request = request;
        plan
    }

    /// Runs the stages from `first` on, and describes what the operator sees.
    fn run_from(&mut self, first: Stage) -> String {
        let mut lines = Vec::new();
        let mut next = Some(first);
        while let Some(stage) = next.filter(|stage| Some(*stage) != self.stop_at) {
            let plan = self.plan(stage);
            lines.extend(plan.changes);
            for (name, tasks) in &plan.hosts {
                let errors = tasks
                    .error
                    .iter()
                    .map(|error| format!("{name} FAILS: {error}"));
                let changes = tasks
                    .summary
                    .iter()
                    .map(|change| format!("{name}: {change}"));
                lines.extend(errors.chain(changes));
                match &**name {
                    _ if self.request.is_check => {}
                    "b" => self.backup.apply(tasks),
                    name => self.minio[usize::from(name == "m2")].apply(tasks),
                }
            }
            lines.extend(plan.notes.iter().map(|note| format!("NOTE: {note}")));
            lines.extend(plan.refusal.map(|refusal| format!("FAILS: {refusal}")));
            next = plan.next;
        }
        lines.join("\n")
    }

    fn run(&mut self) -> String {
        self.run_from(Stage::Backup)
    }
}

/// A row of a table: its name, the change of a new site, and what a run must then report.
type Case = (&'static str, fn(&mut Site), &'static str);

/// Checks each row, and calls `check` with its name, with the site, and with what was reported.
fn check_all(cases: &[Case], check: fn(&str, &mut Site, &str)) {
    for (name, change, expected) in cases {
        let mut site = Site::new();
        change(&mut site);
        let reported = site.run();
        assert!(reported.contains(expected), "{name}: {reported}");
        check(name, &mut site, &reported);
    }
}

#[test]
fn a_first_run_does_the_five_steps_in_order_and_a_check_shows_the_same() {
    let mut site = Site::new();
    let reported = site.run();
    let steps = reported
        .lines()
        .filter(|line| !line.starts_with("m2") && !line.starts_with("NOTE"));
    assert_eq!(
        steps.collect::<Vec<_>>(),
        [
            "grant minio",
            "grant backup",
            "b: install the package",
            "b: install the credentials in /etc/kes-access/backup",
            "b: start the backup timer",
            "m1: install the package",
            "m1: install the credentials in /etc/kes-access/minio",
            "m1: start the sidecar",
            "m1: write /etc/systemd/system/minio.service.d/keswick.conf",
            "m1: edit /etc/default/minio",
            "m1: restart minio",
        ]
    );
    assert!(reported.contains("NOTE: To undo this switch"));
    assert_eq!(site.run(), "");

    let mut checked = Site::new();
    checked.request.is_check = true;
    assert_eq!(checked.run(), reported);
}

#[test]
fn the_backup_must_catch_up_only_before_the_first_switch() {
    let mut site = Site::new();
    let awaits = |site: &mut Site| {
        site.plan(Stage::Backup).hosts["b"]
            .input
            .0
            .contains("await-backup")
    };
    assert!(awaits(&mut site));
    assert!(!awaits(site.deployed()));
}

#[test]
fn each_refusal_leaves_all_of_minios_hosts_alone() {
    let cases: &[Case] = &[
        (
            "unreachable",
            |site| site.minio[1].is_down = true,
            "m2 is unreachable",
        ),
        (
            "more servers",
            |site| _ = site.set("MINIO_VOLUMES=http://m{1...2}/d http://n{1...2}/d"),
            "names 4 servers",
        ),
        (
            "two single servers",
            |site| _ = site.set("MINIO_VOLUMES=/data"),
            "names 1 servers",
        ),
        (
            "two stores",
            |site| site.minio[1].append(DEFAULTS_FILE, "MINIO_VOLUMES=http://n{1...2}/d"),
            "differs from that on m1",
        ),
        (
            "servers in a file",
            |site| _ = site.set("MINIO_OPTS='--config=/etc/minio.yml'"),
            "'--config'",
        ),
        (
            "different variables",
            |site| site.granted().minio[1].append(DEFAULTS_FILE, OLD_KES),
            "differ from those on m1",
        ),
        (
            "no unit",
            |site| _ = site.minio[1].facts.remove("unit:minio"),
            "must have one systemd service",
        ),
        (
            "a script",
            |site| _ = site.minio[1].facts.remove("minio/program:minio"),
            "a script or a container",
        ),
        (
            "another file",
            |site| _ = site.minio[1].facts.remove("minio/reads:/etc/default/minio"),
            "does not read",
        ),
        (
            "MinIO KMS",
            |site| _ = site.set("MINIO_KMS_SERVER=https://kms"),
            "has MINIO_KMS_SERVER",
        ),
        (
            "variables in MinIO's own file",
            |site| {
                site.set("MINIO_CONFIG_ENV_FILE=/c").minio[1]
                    .append("/c", "export MINIO_KMS_SECRET_KEY=a:b")
            },
            "KMS variables in MINIO_CONFIG_ENV_FILE",
        ),
        (
            "a static key in the unit",
            |site| {
                for host in &mut site.granted().minio {
                    host.append(
                        "minio/environment",
                        &static_key("minio-default", CLUSTER_KEY),
                    );
                }
            },
            "is set in the unit",
        ),
        (
            "name of a static key",
            |site| _ = site.granted().set(&static_key("old", CLUSTER_KEY)),
            "--default-key old",
        ),
        (
            "name of a KES key",
            |site| _ = site.granted().set(&(OLD_KES.to_owned() + "2")),
            "--default-key minio-default2",
        ),
        (
            "a later change of the name",
            |site| {
                *site.deployed().files.get_mut("service.env").unwrap() +=
                    "MINIO_KMS_KES_KEY_NAME=new\n"
            },
            "has the default key 'minio-default'",
        ),
        (
            "another static key",
            |site| _ = site.granted().set(&static_key("minio-default", 2)),
            "is not the static key",
        ),
        (
            "another static key, only in the process",
            |site| site.granted().minio[1].append("minio/running", &static_key("minio-default", 2)),
            "is not the static key on m2",
        ),
        (
            "a missing key file",
            |site| _ = site.granted().set("MINIO_KMS_SECRET_KEY_FILE=key"),
            "absolute path",
        ),
        (
            "no data key",
            |site| _ = site.granted().set(OLD_KES),
            "-e kes_old_data_key=dek.json",
        ),
        (
            "a foreign data key",
            |site| site.granted().set(OLD_KES).give_data_key(2),
            "does not decrypt",
        ),
        (
            "the sidecar of another cluster",
            |site| {
                site.deployed().files.insert("apikey", "second".to_owned());
                site.files
                    .insert("service.env", VARIABLES.replace("first", "second"));
            },
            "uses another KES",
        ),
        (
            "a failed node",
            |site| site.cluster.health_problem = Some("node3 is down".to_owned()),
            "needs a healthy cluster",
        ),
        (
            "a failed backup",
            |site| site.granted().backup.add("node"),
            "Repair the backup job on b",
        ),
        (
            "no backup",
            |site| site.has_backup_group = false,
            "group 'kes_backup'",
        ),
        (
            "a host left out",
            |site| site.granted().request.dead = vec!["m2".to_owned()],
            "all hosts at once",
        ),
        (
            "a replaced API key",
            |site| site.deployed().cluster.revoked = vec![Application::Minio],
            "Use the latest copy",
        ),
        (
            "a revoked policy",
            |site| {
                site.deployed().cluster.revoked = vec![Application::Minio];
                site.cluster.granted = vec![Application::Backup];
            },
            "is gone too",
        ),
        (
            "a missing directory",
            |site| site.deployed().cluster.with_directory.clear(),
            "'minio-access' is not beside",
        ),
        (
            "a line on the host",
            |site| site.deployed().minio[1].append(SERVICE_FILE, "MINIO_ROOT_USER=a"),
            "has MINIO_ROOT_USER",
        ),
        (
            "no package",
            |site| site.granted().request.package.clear(),
            "kes_package=FILE",
        ),
    ];
    check_all(cases, |name, _, reported| {
        assert!(
            reported.contains("FAILS: MinIO's hosts are left alone"),
            "{name}: {reported}"
        );
        let changes_minio = reported
            .lines()
            .any(|line| line.starts_with("m1:") || line.starts_with("m2:"));
        assert!(!changes_minio, "{name}: {reported}");
    });
}

#[test]
fn a_refusal_is_a_note_until_minio_uses_the_cluster_or_may_restart() {
    let mut moving = Site::new();
    moving.set(OLD_KES).request.may_restart = false;
    let reported = moving.run();
    assert!(reported.contains("b: start the backup timer\nNOTE: MinIO's hosts are left alone"));
    assert!(!reported.contains("FAILS"));

    let mut site = Site::new();
    site.deployed().request.may_restart = false;
    site.minio[1].is_down = true;
    assert!(site.run().starts_with("FAILS"));
}

#[test]
fn a_failed_sidecar_prevents_the_settings() {
    let mut site = Site::new();
    site.stop_at = Some(Stage::Settings);
    site.run();

    site.stop_at = None;
    site.minio[0].is_down = true;
    assert!(site.run_from(Stage::Settings).starts_with("FAILS"));
}

#[test]
fn no_key_is_created_for_a_minio_that_may_have_one() {
    const MAY_HAVE_KEY: &str = "may have a key already";
    let cases: &[Case] = &[
        (
            "a static key",
            |site| _ = site.set(&static_key("a", 2)),
            MAY_HAVE_KEY,
        ),
        ("a KES", |site| _ = site.set(OLD_KES), MAY_HAVE_KEY),
        (
            "a comment",
            |site| site.minio[1].append(DEFAULTS_FILE, "# MINIO_KMS_SECRET_KEY=a:b"),
            MAY_HAVE_KEY,
        ),
        (
            "the process",
            |site| site.minio[1].append("minio/running", OLD_KES),
            MAY_HAVE_KEY,
        ),
        (
            "a drop-in that is not loaded",
            |site| site.minio[1].append("minio/definition", "Environment=MINIO_KMS_SECRET_KEY=a:b"),
            MAY_HAVE_KEY,
        ),
        (
            "credentials",
            |site| {
                site.grant(Application::Backup).minio[1].append("/etc/kes-access/minio/apikey", "a")
            },
            MAY_HAVE_KEY,
        ),
        (
            "other snapshots",
            |site| site.grant(Application::Backup).backup.add("copies:other"),
            MAY_HAVE_KEY,
        ),
        (
            "a removed key",
            |site| site.cluster.has_removed_default_key = true,
            "kes key restore",
        ),
        (
            "an unseen backup",
            |site| site.backup.is_down = true,
            "needs b",
        ),
        (
            "an unseen host",
            |site| site.request.dead = vec!["m2".to_owned()],
            "needs m2",
        ),
        (
            "a policy",
            |site| site.granted().cluster.with_directory.clear(),
            "--out minio-access",
        ),
    ];
    check_all(cases, |name, _, reported| {
        assert!(
            !reported.lines().any(|line| line == "grant minio"),
            "{name}: {reported}"
        );
    });

    let mut site = Site::new();
    site.set("MINIO_KMS_AUTO_ENCRYPTION=off")
        .backup
        .add("copies:ours");
    assert!(site.run().starts_with("grant minio"));
}

#[test]
fn no_grant_blocks_a_restore() {
    const LOST: &str = "would block the restore";
    let cases: &[Case] = &[
        (
            "a prepared restore",
            |site| site.cluster.awaits_restore = true,
            "awaits its restore",
        ),
        (
            "other snapshots",
            |site| site.backup.add("copies:other"),
            LOST,
        ),
        (
            "a directory",
            |site| site.cluster.with_directory = vec![Application::Backup],
            LOST,
        ),
        (
            "the job's credentials",
            |site| site.backup.append("/etc/kes-access/backup/apikey", "a"),
            LOST,
        ),
        (
            "MinIO's credentials",
            |site| site.minio[0].append("/etc/kes-access/minio/apikey", "a"),
            LOST,
        ),
    ];
    check_all(cases, |name, site, _| {
        assert!(!site.cluster.has_any_policy, "{name}")
    });
}

#[test]
fn the_backup_job_keeps_its_credentials_and_fails_alone() {
    let cases: &[Case] = &[
        (
            "a revoked job",
            |site| {
                site.deployed().cluster.granted = vec![Application::Minio];
                site.cluster.with_directory = vec![Application::Minio];
            },
            "b FAILS: The backup job is left alone: a host has /etc/kes-access/backup",
        ),
        (
            "the job of another cluster",
            |site| {
                site.deployed()
                    .backup
                    .append("/etc/kes-access/backup/apikey", "other")
            },
            "backs up another cluster",
        ),
    ];
    check_all(cases, |name, site, _| {
        site.files.insert("sidecar.yml", "more nodes".to_owned());
        assert!(site.run().contains("m2: reload the sidecar"), "{name}");
    });
}

#[test]
fn a_move_keeps_the_former_variables_as_comments() {
    let cases: &[Case] = &[
        (
            "a static key",
            |site| {
                _ = site
                    .granted()
                    .set(&static_key("minio-default", CLUSTER_KEY))
            },
            "m2: restart minio",
        ),
        (
            "a KES",
            |site| site.granted().set(OLD_KES).give_data_key(CLUSTER_KEY),
            "m2: restart minio",
        ),
        (
            "a key file",
            |site| {
                for host in &mut site
                    .granted()
                    .set("  export MINIO_KMS_SECRET_KEY_FILE='/k'\r")
                    .minio
                {
                    host.append(
                        "/k",
                        static_key("minio-default", CLUSTER_KEY)
                            .split_once('=')
                            .unwrap()
                            .1,
                    );
                }
            },
            "m2: restart minio",
        ),
    ];
    check_all(cases, |name, site, _| {
        let (comments, active): (Vec<_>, Vec<_>) = site.minio[0].files[DEFAULTS_FILE]
            .lines()
            .filter(|line| line.contains("MINIO_"))
            .partition(|line| line.starts_with('#'));
        assert_eq!(
            active,
            [
                VOLUMES.trim(),
                "MINIO_KMS_KES_ENDPOINT=https://127.0.0.1:7370"
            ],
            "{name}"
        );
        assert!(!comments.is_empty(), "{name}");

        site.request.old_data_key.clear();
        assert_eq!(site.run(), "", "{name}");
    });
}

#[test]
fn an_interrupted_run_continues_after_a_reboot() {
    let mut finished = Site::new();
    let former_key = static_key("minio-default", CLUSTER_KEY);
    finished.granted().set(&former_key).deployed();

    for stage in [
        Stage::Sidecars,
        Stage::Settings,
        Stage::Restart,
        Stage::Wait,
    ] {
        for is_second_host_behind in [false, true] {
            let mut site = Site::new();
            site.granted().set(&former_key).stop_at = Some(stage);
            let untouched = site.minio[1].clone();
            site.run();
            site.minio[0].start_minio();
            if is_second_host_behind {
                site.minio[1] = untouched;
            }

            site.stop_at = None;
            let reported = site.run();
            assert!(!reported.contains("FAILS"), "{stage:?}: {reported}");
            let had_settings = matches!(stage, Stage::Restart | Stage::Wait);
            assert_eq!(
                reported.contains("m1: restart minio"),
                !had_settings,
                "{stage:?}"
            );
            assert!(
                site.minio
                    .iter()
                    .all(|host| host.files == finished.minio[0].files)
            );
        }
    }
}

#[test]
fn a_later_run_does_the_least_that_is_needed() {
    // Each row has a change after the first run, and all that a run then does on the first host:
    // without `kes_restart_store`, and afterwards with it.
    type Row = (fn(&mut Site), &'static str, &'static str);
    let cases: &[Row] = &[
        (
            |site| _ = site.files.insert("sidecar.yml", "more nodes".to_owned()),
            "write /etc/kes-access/minio/sidecar.yml, reload the sidecar",
            "",
        ),
        (
            |site| site.minio[0].add("pending:reload"),
            "reload the sidecar",
            "",
        ),
        (
            |site| _ = site.files.insert("sidecar.crt", "new".to_owned()),
            "",
            "write /etc/kes-access/minio/sidecar.crt, restart the sidecar, restart minio",
        ),
        (
            |site| site.minio[0].add("pending:restart"),
            "",
            "restart the sidecar, restart minio",
        ),
        (
            |site| _ = site.minio[0].facts.remove("sidecar"),
            "",
            "restart the sidecar",
        ),
        (
            |site| _ = site.minio[0].files.remove("minio/running"),
            "",
            "restart minio",
        ),
        (
            |site| {
                _ = site.minio[0]
                    .files
                    .insert(DEFAULTS_FILE.to_owned(), VOLUMES.trim().to_owned())
            },
            "",
            "edit /etc/default/minio",
        ),
        (
            |site| {
                site.minio[0].files.remove("minio/running");
                site.request.dead = vec!["m2".to_owned(), "b".to_owned()];
            },
            "",
            "restart minio",
        ),
    ];
    for (change, without_restart, with_restart) in cases {
        let mut site = Site::new();
        change(site.deployed());
        for (may_restart, expected) in [(false, without_restart), (true, with_restart), (true, &"")]
        {
            site.request.may_restart = may_restart;
            let reported = site.run();
            let changes = reported
                .lines()
                .filter_map(|line| line.strip_prefix("m1: "));
            assert_eq!(
                changes.collect::<Vec<_>>().join(", "),
                *expected,
                "{reported}"
            );
            let is_undone = !may_restart && !with_restart.is_empty();
            assert_eq!(
                reported.contains("kes_restart_store=true"),
                is_undone,
                "{reported}"
            );
        }
    }
}

#[test]
fn a_changed_sidecar_that_reaches_no_node_is_restarted() {
    let mut site = Site::new();
    site.deployed().minio[0].facts.remove("sidecar-ready");
    site.files.insert("sidecar.yml", "other nodes".to_owned());

    let reported = site.run();
    assert!(
        reported.contains("m1: restart the sidecar") && reported.contains("m2: reload the sidecar")
    );
    assert!(!reported.contains("restart minio"));
}

#[test]
fn only_an_upgrade_replaces_a_package() {
    let upgraded = |site: &mut Site, stage| {
        let hosts = site.plan(stage).hosts.into_iter();
        hosts
            .filter(|(_, tasks)| tasks.needs_package)
            .map(|(name, _)| name)
            .collect::<Vec<_>>()
    };
    let mut site = Site::new();
    site.deployed();
    assert!(
        upgraded(&mut site, Stage::Backup).is_empty()
            && upgraded(&mut site, Stage::Sidecars).is_empty()
    );
    assert_eq!(upgraded(&mut site, Stage::Upgrade), ["b", "m1", "m2"]);
    site.request.may_restart = false;
    assert_eq!(upgraded(&mut site, Stage::Upgrade), ["b"]);

    site.minio[1].is_down = true;
    assert!(
        site.run_from(Stage::BeforeUpgrade)
            .contains("kes_dead_hosts=m2")
    );
}

#[test]
fn a_restore_stops_minio_only_for_empty_nodes_of_a_lost_cluster() {
    let mut site = Site::new();
    site.request.are_nodes_empty = true;
    assert_eq!(site.run_from(Stage::Stop), "");

    site.deployed().minio[1].is_down = true;
    site.minio[0].facts.remove("sidecar-ready");
    assert_eq!(site.run_from(Stage::Stop), "m1: stop minio and its sidecar");
    site.minio[0].add("sidecar-ready");
    assert!(
        site.run_from(Stage::Stop)
            .starts_with("FAILS: the sidecar on m1")
    );
    site.request.are_nodes_empty = false;
    assert_eq!(site.run_from(Stage::Stop), "");
}

#[test]
fn the_unit_and_the_address_are_those_that_minio_uses() {
    let mut host = Host::with_minio();
    host.add("unit:silo");
    host.add("silo/enabled");
    let unit_of = |host: &Host| {
        let report = Report::parse(&host.report().0).unwrap();
        Minio::find("", &report).map(|minio| (minio.unit.to_owned(), minio.address()))
    };
    for (line, address) in [
        ("", "127.0.0.1:9000"),
        ("MINIO_ADDRESS=0.0.0.0:443", "127.0.0.1:443"),
        (
            "MINIO_OPTS=\"--console-address :9001 --address m1:9100\"",
            "m1:9100",
        ),
        ("MINIO_OPTS=--address=[::1]:9200", "[::1]:9200"),
    ] {
        host.append(DEFAULTS_FILE, line);
        assert_eq!(
            unit_of(&host),
            Some(("minio".to_owned(), address.to_owned()))
        );
    }

    host.files.remove("minio/running");
    assert_eq!(unit_of(&host).unwrap().0, "silo");
    host.add("minio/enabled");
    assert_eq!(unit_of(&host), None);
}

#[test]
fn ranges_of_servers_are_expanded_as_in_minio() {
    for (volumes, expected) in [
        ("/disk{1...4}", ""),
        (
            "http://m{08...10}:9000/d{1...4}",
            "m08:9000 m09:9000 m10:9000",
        ),
        ("https://r{a...b}n{1...2}/d", "ran1 ran2 rbn1 rbn2"),
        ("http://a/1 http://a/2 http://b/1", "a b"),
    ] {
        let words = volumes.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(Vec::from_iter(volumes::servers(&words)).join(" "), expected);
    }
    assert_eq!(
        volumes::servers(&["http://{1...99999999999}/d".to_owned()]).len(),
        10_000
    );
}

#[test]
fn the_handbook_has_the_settings_of_the_playbook() {
    let page = include_str!("../../../docs/deploy/sidecar.md").replace("\n   ", "\n");
    assert!(page.contains(DROP_IN));
}
