//! Fixture for the tests of the decisions about the backup job and MinIO. It simulates a backup
//! host, and two hosts of MinIO.

mod blocked;
mod first_grants;
mod runs;
mod settings;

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
