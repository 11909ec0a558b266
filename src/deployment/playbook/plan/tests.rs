//! Fixture for the tests of the [`Plan`], which lists what an Ansible playbook must change on each
//! host. It consists of an operator's deployment directory and three simulated hosts.
//!
//! The tests write a root key file as a word with one letter for each line. `a` is a plain key, `A`
//! is the same key wrapped by an unseal service, and `S` is the key `s` with key shares. So
//! `"ab a a"` gives the first host the keys `a` and `b`, and the other two hosts only `a`.

mod failures;
mod files;
mod members;
mod root_keys;

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keswick_base::secret::{Key256, SecretString};
use keswick_client::{Client, ClientConfig, Credentials, TrustedServerCertificates};
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::at_rest::key_share::split;
use keswick_crypto::at_rest::{RootKey, WrappedRootKey};
use keswick_wire::cluster::MemberStatus;
use keswick_wire::diagnosis::{NodeReport, ROOT_KEY_AS_JOIN_SECRET, SecretFacts};
use tempfile::TempDir;

use super::*;
use crate::directory::CONFIG_FILE;

const NAMES: [&str; 3] = ["node1", "node2", "node3"];

/// Change that a row of a table makes to a [`Deployment`].
type Change = fn(&mut Deployment);

/// A row of a table test.
struct Case {
    name: &'static str,
    change: Change,
    /// Text that [`Deployment::describe_plan`] must contain after the change.
    expected: &'static str,
}

/// Returns the root key for which `letter` stands, in either case.
fn key(letter: char) -> RootKey {
    let bytes = [u8::try_from(letter.to_ascii_lowercase()).unwrap(); 32];
    RootKey::from_bytes(Key256::from_slice(&bytes).unwrap())
}

/// Returns the content of the root key file for which `letters` stands.
fn key_file(letters: &str) -> String {
    let lines = letters.chars().map(|letter| {
        let key = key(letter);
        let wrapped = WrappedRootKey::new(key.id(), vec![("service".to_owned(), vec![1; 60])]);
        match letter {
            'S' => wrapped.with_shares(split(&key, 2, 3).unwrap().0).to_text(),
            'A'..='Z' => wrapped.to_text(),
            _ => key.to_text().expose().to_owned(),
        }
    });
    lines.map(|line| line + "\n").collect()
}

fn config(name: &str) -> String {
    format!(
        "version: v1\naddress: ':7373'\nadmin:\n  identity: disabled\n\
         tls:\n  key: /etc/kes/server.key\n  cert: /etc/kes/server.crt\n\
         cluster:\n  name: {name}\n  address: ':7374'\n  advertise: '{name}:7374'\n  \
         path: /var/lib/kes/data\n  root_key:\n    file: /etc/kes/root.key\n"
    )
}

/// What `inspect.sh` finds on a host.
#[derive(Default)]
struct InspectedHost {
    /// Some of the words `package`, `running` and `data`.
    state: &'static str,
    files: BTreeMap<String, String>,
}

impl InspectedHost {
    fn report(&self) -> SecretText {
        let mut lines = self.state.split(' ').map(str::to_owned).collect::<Vec<_>>();
        for (file, content) in &self.files {
            lines.push(format!("file:{} {file}", STANDARD.encode(content)));
        }
        SecretText(lines.join("\n") + "\nend")
    }

    /// Changes the files as the script `write.sh` does. Each line of `input` has the form
    /// `OLD_DIGEST:NEW_DIGEST:BASE64_CONTENT:NAME`. An empty new digest removes the file.
    fn apply(&mut self, input: &SecretText) {
        for line in input.0.lines() {
            let [_old_digest, new_digest, content, file] = line.split(':').collect::<Vec<_>>()[..]
            else {
                panic!("invalid line")
            };
            let content = String::from_utf8(STANDARD.decode(content).unwrap()).unwrap();
            match new_digest {
                "" => self.files.remove(file),
                _ => self.files.insert(file.to_owned(), content),
            };
        }
    }
}

/// A directory, its three hosts, and what their cluster reports.
struct Deployment {
    directory: TempDir,
    hosts: [InspectedHost; 3],
    /// What the playbook sends to the planner.
    request: Request,
    status: ClusterStatus,
    /// The root keys and join secrets that each node reports.
    secrets: SecretFacts,
    /// Reason why the next plan gets no status.
    unknown: Option<UnknownCluster>,
    /// Names of the hosts that the operator leaves out with `kes_dead_hosts`.
    dead: Vec<String>,
}

impl Deployment {
    /// Returns a healthy cluster with the leader `node1`, whose nodes share one plain root key.
    fn healthy() -> Self {
        Self::new("a a a")
    }

    /// Returns a healthy cluster with the leader `node1`, the active root key `a`, and the three
    /// `root_key_files`.
    fn new(root_key_files: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let member = |name: &str| MemberStatus {
            name: name.to_owned(),
            voter: true,
            reachable: true,
            version: PREVIOUS_RELEASE.to_owned(),
            ..MemberStatus::default()
        };
        let mut deployment = Self {
            hosts: Default::default(),
            request: Request {
                job: Job::Deploy,
                is_check: false,
                // `kes_keep` is not set, so a file that was changed on a host is an error.
                keep: String::new(),
                package: directory.path().join("kes.deb"),
                new_root_key: directory.path().join("new.key"),
                hosts: BTreeMap::new(),
            },
            status: ClusterStatus {
                cluster_id: "01".to_owned(),
                leader: "node1".to_owned(),
                health: ClusterHealth::Healthy,
                members: NAMES.map(member).into(),
                ..ClusterStatus::default()
            },
            secrets: SecretFacts::default(),
            unknown: None,
            dead: Vec::new(),
            directory,
        };

        deployment.activate('a');
        deployment.secrets.join_secrets.loaded = vec![ROOT_KEY_AS_JOIN_SECRET.to_owned()];
        deployment.write("kes.deb", "");
        for (index, keys) in root_key_files.split(' ').enumerate() {
            deployment.hosts[index].state = "package running data";
            deployment.deploy(index, CONFIG_FILE, &config(NAMES[index]));
            deployment.deploy(index, "root.key", &key_file(keys));
        }
        deployment
    }

    /// Makes the cluster report the key `letter` as its active root key.
    fn activate(&mut self, letter: char) {
        self.status.root_key.key_id = key(letter).id().to_string();
    }

    fn make_unreachable(&mut self) {
        self.unknown = Some(UnknownCluster::Unreachable("timed out".to_owned()));
    }

    /// Writes the file at `path` in the directory.
    fn write(&self, path: &str, content: &str) {
        let path = self.directory.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.directory.path().join(path)).unwrap()
    }

    /// Appends `line` to the configuration of the node `name` in the directory.
    fn configure(&self, name: &str, line: &str) {
        self.write(&format!("{name}/{CONFIG_FILE}"), &(config(name) + line));
    }

    /// Gives the host `index` a file, as a finished run of a playbook does.
    fn deploy(&mut self, index: usize, file: &str, content: &str) {
        self.write(&format!("{}/{file}", NAMES[index]), content);
        self.hosts[index]
            .files
            .insert(file.to_owned(), content.to_owned());

        let digests = [Some(keswick_base::os::files::digest(content.as_bytes()))].into();
        let record = |deployed: &mut Deployed| {
            deployed
                .node(NAMES[index])
                .files
                .insert(file.to_owned(), digests);
        };
        Deployed::edit(self.directory.path(), record).unwrap();
    }

    fn running_cluster(&self) -> RunningCluster {
        let client = Client::new(ClientConfig {
            credentials: Credentials::ApiKey(ApiKey::generate().unwrap()),
            endpoints: vec!["https://127.0.0.1:1".to_owned()],
            trust: TrustedServerCertificates::Insecure,
        });
        let mut report = NodeReport::default();
        report.cluster.get_or_insert_default().secrets = Some(self.secrets.clone());

        RunningCluster {
            client: client.unwrap(),
            status: self.status.clone(),
            reports: NAMES.map(|name| (name.to_owned(), report.clone())).into(),
        }
    }

    /// Returns the plan, or the refusal. Checks that a refusal or `--check` changes no file.
    fn plan(&mut self) -> Result<Plan, String> {
        let reports = self.hosts.iter().map(InspectedHost::report);
        self.request.hosts = NAMES.map(str::to_owned).into_iter().zip(reports).collect();
        let cluster = match self.unknown.take() {
            Some(reason) => Err(reason),
            None => Ok(self.running_cluster()),
        };
        let directory = self.directory.path();
        let nodes = Nodes {
            directory,
            configs: NodeConfig::read_all(directory).unwrap(),
            dead: &self.dead,
            // The operator's shell has no credentials.
            user: || None,
        };

        let before = contents(directory);
        let plan = read_hosts(&nodes, &self.request)
            .and_then(|hosts| decide(&nodes, &self.request, hosts, cluster));
        if plan.is_err() || self.request.is_check {
            assert_eq!(contents(directory), before);
        }
        plan.map_err(|failure| failure.to_string())
    }

    /// Returns the refusal, or the changes in their order followed by the notes. The changes of a
    /// host look like `node1 [write config.yml; start]`.
    fn describe_plan(&mut self) -> String {
        let describe = |plan: Plan| {
            plan.order
                .iter()
                .map(|name| format!("{name} [{}]", plan.hosts[name].summary.join("; ")))
                .chain(plan.notes)
                .collect::<Vec<_>>()
                .join(" ")
        };
        self.plan()
            .map_or_else(|refusal| format!("refused: {refusal}"), describe)
    }
}

/// Returns all files at or below `path`.
fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| contents(&entry.unwrap().path()))
            .collect(),
        Err(_) => [(path.to_owned(), fs::read(path).unwrap())].into(),
    }
}

/// Applies the change of each case to a healthy cluster, and checks the description of the plan.
#[track_caller]
fn check_table(cases: &[Case]) {
    check_table_from(Deployment::healthy, cases);
}

/// Works like [`check_table`], but starts each case with the result of `set_up`.
#[track_caller]
fn check_table_from(set_up: fn() -> Deployment, cases: &[Case]) {
    for case in cases {
        let mut deployment = set_up();
        (case.change)(&mut deployment);
        let description = deployment.describe_plan();
        assert!(
            description.contains(case.expected),
            "{}: {description}",
            case.name
        );
    }
}

#[test]
fn the_previous_release_is_the_one_before_this_program() {
    let minor = |version: &str| version.split('.').nth(1).unwrap().parse::<u32>().unwrap();
    assert_eq!(
        minor(PREVIOUS_RELEASE) + 1,
        minor(keswick_base::version::VERSION)
    );
}
