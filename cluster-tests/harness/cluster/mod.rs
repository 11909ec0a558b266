//! A cluster of real processes.

pub(crate) mod limit;
pub(crate) mod root_keys;
pub(crate) mod setups;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keswick_test_services::cluster_config;
use rustix::process::Signal;
use serde_json::Value;

use crate::harness::clients::certs::api_key;
use crate::harness::cluster::limit::ClusterPermit;
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::machine::proxy::Network;
use crate::harness::machine::tap::RecordingRelay;
use crate::harness::random::rng::Rng;
use crate::harness::server::single_node::generate_root_key;
use crate::harness::server::{Server, TestDirectory, free_port, output_within, recorded_config};
use crate::harness::wait::wait_for;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// The feature level of this program.
pub(crate) const FEATURE_LEVEL: u32 = 6;

/// A node's files and configuration, and its process while it runs.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) run: Arc<TestDirectory>,
    config: String,
    /// Client API port. It stays the same across restarts.
    pub(crate) port: u16,
    pub(crate) cluster_port: u16,
    server: Option<Server>,
}

/// Nodes that share a root key.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) root_key: String,
    // Must be the last field, so that it is dropped after the nodes.
    _turn: ClusterPermit,
}

impl Node {
    /// Starts or restarts the process.
    pub(crate) fn start(&mut self) {
        if let Err(output) = self.try_start() {
            panic!("{} did not start: {output}", self.name);
        }
    }

    /// Starts the process. Returns its output as the error if it exits instead.
    pub(crate) fn try_start(&mut self) -> Result<(), String> {
        self.server = Some(self.start_with(&self.config)?);
        Ok(())
    }

    /// Starts a process without the `keystore:` section of the configuration. Returns its output as the error if it
    /// refuses to start.
    pub(crate) fn start_without_keystore(&self) -> Result<Server, String> {
        let (config, _) = self.config.split_once("keystore:").expect("a keystore");
        self.start_with(config)
    }

    fn start_with(&self, config: &str) -> Result<Server, String> {
        let args = ["server", "--config", "server.yml", "--addr"].map(str::to_owned);
        let address = format!("127.0.0.1:{}", self.port);
        let args: Vec<String> = args.into_iter().chain([address]).collect();
        self.write_config(config);
        Server::try_start(&self.run, self.port, &args)
    }

    /// Writes `server.yml` without starting or reloading the node.
    pub(crate) fn write_current_config(&self) {
        self.write_config(&self.config);
    }

    fn write_config(&self, config: &str) {
        let text = self.run.fill_placeholders(config, self.port);
        // A command such as `kes cluster site rejoin` reads the file while the node starts. Writing the same text
        // again would let that command see an empty file.
        if !std::fs::read_to_string(self.run.path("server.yml")).is_ok_and(|old| old == text) {
            self.run.write("server.yml", text);
        }
    }

    /// Runs `kes cluster root-key COMMAND` for the unseal service `service` of this node's configuration, and returns
    /// its standard output.
    pub(crate) fn wrapped_root_key(&self, command: &str, service: &str) -> String {
        let wrapped = self.try_root_key(command, service);
        assert!(wrapped.status.success(), "{wrapped:?}");
        String::from_utf8(wrapped.stdout).expect("text")
    }

    /// Runs `kes cluster root-key COMMAND` for the unseal service `service`, without checking for success.
    pub(crate) fn try_root_key(&self, command: &str, service: &str) -> std::process::Output {
        self.write_config(&self.config);
        let args = ["cluster", "root-key", command, "--config", "server.yml"];
        let args = [&args[..], &["--service", service]].concat();
        output_within(&mut self.run.command(&args), WAIT_TIMEOUT)
    }

    /// Replaces `from`, which must be present, with `to` in the configuration. Takes effect at the next start or
    /// reload.
    #[track_caller]
    pub(crate) fn replace_in_config(&mut self, from: &str, to: &str) {
        assert!(self.config.contains(from), "{from}: {}", self.config);
        self.config = self.config.replace(from, to);
    }

    /// Returns the address at which the other nodes reach this node.
    pub(crate) fn cluster_address(&self) -> String {
        format!("127.0.0.1:{}", self.cluster_port)
    }

    /// Changes the node's cluster port, effective from the next start.
    pub(crate) fn relocate(&mut self, cluster_port: u16) {
        let address = |port: u16| format!("127.0.0.1:{port}\n");
        self.replace_in_config(&address(self.cluster_port), &address(cluster_port));
        self.cluster_port = cluster_port;
    }

    /// Replaces the `keystore:` section with `section` (empty for none), and sets `cluster.migrate`.
    pub(crate) fn set_keystore(&mut self, section: &str, migrate: bool) {
        const MIGRATE: &str = "  migrate: true\n";
        let (cluster, _) = self
            .config
            .split_once("keystore:")
            .unwrap_or((&self.config, ""));
        let cluster = cluster.replace(MIGRATE, "");
        let migrate = if migrate { MIGRATE } else { "" };
        self.config = format!("{cluster}{migrate}{section}");
    }

    /// Writes the configuration file and makes the node reload it.
    pub(crate) fn reload(&mut self) {
        self.write_config(&self.config);
        self.server().reload();
    }

    pub(crate) fn server(&mut self) -> &mut Server {
        self.server.as_mut().expect("a running node")
    }

    pub(crate) fn kill(&mut self) {
        self.server().kill();
        self.assert_no_panic();
        self.server = None;
    }

    /// Kills `nodes` as a power cut does: none of them can react to the end of another.
    pub(crate) fn kill_together(nodes: &mut [Self]) {
        for server in nodes.iter_mut().map(Self::server) {
            if server.exit_status().is_none() {
                server.signal(Signal::STOP);
            }
        }
        nodes.iter_mut().for_each(Self::kill);
    }

    /// Shuts the node down gracefully and checks that it exits cleanly.
    pub(crate) fn stop(&mut self) {
        self.server().signal(Signal::TERM);
        let status = self.server().wait_for_exit(WAIT_TIMEOUT);
        let stderr = self.server().stderr();
        assert_eq!(status.code(), Some(0), "{stderr}");
        assert!(!stderr.contains("of this node failed"), "{stderr}");
        self.assert_no_panic();
        self.server = None;
    }

    /// Asserts that no task has panicked. A panic in the task of a request doesn't stop the server.
    #[track_caller]
    pub(crate) fn assert_no_panic(&mut self) {
        let stderr = self.server().stderr();
        // sled panics if the fsync fails while it closes the database. The server catches that panic.
        let has_failed = stderr.contains("storage failure; shutting down this node");
        let is_expected = |line: &str| has_failed && line.contains("/src/pagecache/logger.rs:");
        let mut panics = stderr.lines().filter(|line| line.contains("panicked at"));
        assert!(panics.all(is_expected), "{}: {stderr}", self.name);
    }

    pub(crate) fn is_running(&self) -> bool {
        self.server.is_some()
    }

    /// Returns whether the node has logged that it rejects its leader, and has not followed a leader since.
    pub(crate) fn rejects_leader(&mut self) -> bool {
        let log = self.server().stderr();
        log.rfind("this node rejects the leader") > log.rfind("this node follows a leader again")
    }

    /// Returns the settings for connecting as the admin over HTTP/1.1.
    pub(crate) fn dial(&self) -> ClientSettings {
        ClientSettings::named(self.port, "admin")
    }

    pub(crate) async fn call(&self, method: &str, path: &str) -> Response {
        let request = Request::new(method, path).body("{}");
        let request = if method == "PUT" && !path.contains("/create/") {
            request
        } else {
            Request::new(method, path)
        };
        self.dial().request(&request).await.expect("an answer")
    }

    /// Returns the cluster status as this node reports it, or `None` if the request fails.
    pub(crate) async fn status(&self) -> Option<Value> {
        let answer = self.dial().get("/v1/cluster/status").await.ok()?;
        (answer.status == 200).then(|| answer.json())
    }

    /// Runs `kes` as the admin against this node.
    pub(crate) fn kes(&self, args: &[&str]) -> std::process::Output {
        self.run.kes(self.port, &api_key("admin"), args)
    }

    /// Runs `kes` with the words of `line` as the admin, checks that it succeeds, and returns its standard output.
    #[track_caller]
    pub(crate) fn kes_ok(&self, line: &str) -> String {
        let output = self.kes(&line.split(' ').chain(["-k"]).collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Like [`Self::kes_ok`], but also accepts a change that not every member has confirmed.
    #[track_caller]
    pub(crate) fn kes_committed(&self, line: &str) {
        let output = self.kes(&line.split(' ').chain(["-k"]).collect::<Vec<_>>());
        let code = output.status.code();
        assert!(matches!(code, Some(0 | 3)), "{line}: {output:?}");
    }

    /// Runs `kes` with the words of `line` as the admin, checks that it fails, and returns all of its output.
    #[track_caller]
    pub(crate) fn kes_error(&self, line: &str) -> String {
        let output = self.kes(&line.split(' ').chain(["-k"]).collect::<Vec<_>>());
        assert!(!output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Repeats `kes` with the words of `line` as the admin until its standard output contains `text`.
    #[track_caller]
    pub(crate) fn until_printed(&self, line: &str, text: &str) {
        let args = line.split(' ').chain(["-k"]).collect::<Vec<_>>();
        wait_for(text, WAIT_TIMEOUT, || {
            String::from_utf8_lossy(&self.kes(&args).stdout)
                .contains(text)
                .then_some(())
        });
    }

    /// Waits until the key `name` exists. Nodes create predefined keys after they have become ready, and respond with 503
    /// until then.
    pub(crate) async fn until_key_exists(&self, name: &str) {
        let path = format!("/v1/key/describe/{name}");

        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
        while self.call("GET", &path).await.status != 200 {
            wait.retry(format!("{name} does not exist")).await;
        }
    }

    /// Waits until the node reports `phase`.
    pub(crate) fn until_phase(&self, phase: &str) {
        self.until_printed("status --json", &format!("\"phase\":\"{phase}\""));
    }

    /// Waits until `/v1/ready` returns 200.
    pub(crate) async fn until_ready(&self) {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
        loop {
            let answer = self.dial().get("/v1/ready").await;
            match answer {
                Ok(answer) if answer.status == 200 => return,
                other => {
                    wait.retry(format!("{} is not ready: {other:?}", self.name))
                        .await;
                }
            }
        }
    }
}

impl Cluster {
    /// Configures `count` founding members without starting them.
    pub(crate) fn prepare(count: usize) -> Self {
        let turn = ClusterPermit::acquire(count);
        let first = TestDirectory::new();
        generate_root_key(&first, "root.key");
        let root_key = first.read("root.key");
        let ports: Vec<u16> = (0..count).map(|_| free_port()).collect();
        let members = cluster_config::members(1, &ports);
        let mut cluster = Self {
            nodes: Vec::new(),
            root_key,
            _turn: turn,
        };
        for (index, port) in ports.iter().enumerate() {
            cluster.add(&format!("node{}", index + 1), *port, &members);
        }
        cluster
    }

    /// Moves all nodes to new cluster ports and updates their member lists, effective from the next start.
    pub(crate) fn relocate_all(&mut self) {
        let address = |port: u16| format!("127.0.0.1:{port}\n");
        for moved in 0..self.nodes.len() {
            let (from, to) = (self.nodes[moved].cluster_port, free_port());
            for node in &mut self.nodes {
                node.replace_in_config(&address(from), &address(to));
            }
            self.nodes[moved].cluster_port = to;
        }
    }

    /// Adds a line to the `cluster` section of all nodes. Call this before the first start.
    pub(crate) fn add_cluster_setting(&mut self, line: &str) {
        for node in &mut self.nodes {
            node.config.push_str(&format!("  {line}\n"));
        }
    }

    /// Appends a section to the configuration of all nodes. Call this before the first start and after any `set`.
    pub(crate) fn append_config_section(&mut self, section: &str) {
        for node in &mut self.nodes {
            node.config.push_str(section);
        }
    }

    /// Routes all traffic between the nodes through proxies. Call this before the first start.
    pub(crate) fn route_through_proxies(&mut self, rng: &mut Rng) -> Network {
        let ports: Vec<u16> = self.nodes.iter().map(|node| node.cluster_port).collect();
        let network = Network::start(&ports, rng);
        for (from, node) in self.nodes.iter_mut().enumerate() {
            node.config.push_str("  routes:\n");
            for (to, port) in ports.iter().enumerate().filter(|(to, _)| *to != from) {
                let dialed = network.port(from, to);
                let route = format!("    127.0.0.1:{port}: 127.0.0.1:{dialed}\n");
                node.config.push_str(&route);
            }
        }
        network
    }

    /// Starts all stopped nodes concurrently.
    pub(crate) fn start_all(&mut self) {
        std::thread::scope(|scope| {
            for node in self.nodes.iter_mut().filter(|node| !node.is_running()) {
                scope.spawn(|| node.start());
            }
        });
    }

    pub(crate) async fn until_all_ready(&self) {
        for node in &self.nodes {
            node.until_ready().await;
        }
    }

    /// Waits until all nodes of a new cluster are ready. Also waits for the predefined key, which a timer writes a
    /// little later.
    pub(crate) async fn until_founded(&self) {
        self.until_all_ready().await;

        let wait = Wait::up_to(WAIT_TIMEOUT);
        for node in &self.nodes {
            let expects_key = node.config.contains("name: predefined-key")
                && !node.config.contains("\nkeystore:");
            let is_founded = |status: Value| !expects_key || status["keys"] != 0;
            while !node.status().await.is_some_and(is_founded) {
                wait.retry(format!("{} lacks its key", node.name)).await;
            }
        }
    }

    /// Returns the client addresses of all nodes, as the value of `--server`.
    pub(crate) fn server_list(&self) -> String {
        self.nodes
            .iter()
            .map(|node| format!("127.0.0.1:{}", node.port))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Resumes all paused nodes.
    pub(crate) fn resume_all(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.is_running()) {
            node.server().signal(Signal::CONT);
        }
    }

    /// Returns the leader according to the first node that responds promptly, or node 0 if none does.
    pub(crate) async fn likely_leader(&self) -> usize {
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            let asked = tokio::time::timeout(Duration::from_millis(500), node.status()).await;
            let Ok(Some(status)) = asked else { continue };
            let leads = |node: &Node| status["leader"] == *node.name;
            if let Some(leader) = self.nodes.iter().position(leads) {
                return leader;
            }
        }
        0
    }

    pub(crate) fn dials(&self) -> Vec<ClientSettings> {
        self.nodes.iter().map(Node::dial).collect()
    }

    /// Routes all traffic between the nodes through recording TCP relays. Call this before the first start.
    pub(crate) fn record_traffic(&mut self) -> Vec<RecordingRelay> {
        let taps: Vec<RecordingRelay> = self
            .nodes
            .iter()
            .map(|node| RecordingRelay::relay_to(node.cluster_port))
            .collect();
        let ports: Vec<u16> = self.nodes.iter().map(|node| node.cluster_port).collect();
        for node in &mut self.nodes {
            for (index, (port, tap)) in ports.iter().zip(&taps).enumerate() {
                let name = format!("node{}", index + 1);
                for key in [name.as_str(), "advertise"] {
                    let (from, to) = (format!("{key}: 127.0.0.1:{port}\n"), tap.port);
                    node.config = node
                        .config
                        .replace(&from, &format!("{key}: 127.0.0.1:{to}\n"));
                }
            }
        }
        taps
    }

    /// Enables debug logging on all nodes.
    pub(crate) fn enable_debug_logs(&mut self) {
        for node in &mut self.nodes {
            node.config = node.config.replace("error: on", "error: debug");
        }
    }

    /// Enables JSON logging on all nodes.
    pub(crate) fn enable_json_logs(&mut self) {
        for node in &mut self.nodes {
            node.config = node
                .config
                .replace("error: on", "error: on\n  format: json");
        }
    }

    /// Removes the predefined keys from the configuration, so that the cluster stays empty and a snapshot file can be
    /// restored.
    pub(crate) fn remove_predefined_keys(&mut self) {
        for node in &mut self.nodes {
            node.config = node.config.replace("keys:\n  - name: predefined-key\n", "");
        }
    }

    /// Configures one shared directory as the external keystore of all nodes, and returns its path.
    pub(crate) fn share_directory(&mut self) -> PathBuf {
        let path = self.nodes[0].run.path("keys");
        let keystore = format!("keystore:\n  fs:\n    path: {}\n", path.display());
        for node in &mut self.nodes {
            node.config.push_str(&keystore);
        }
        path
    }

    /// Configures one shared directory as the external keystore. Each node reaches it through its own `keys` symlink,
    /// which simulates a mount.
    pub(crate) fn mount_directory(&mut self) {
        let volume = self.nodes[0].run.path("volume");
        std::fs::create_dir(&volume).expect("directory");
        for node in &mut self.nodes {
            let mount = node.run.path("keys");
            std::os::unix::fs::symlink(&volume, mount).expect("mount");
            node.config
                .push_str("keystore:\n  fs:\n    path: {RUN}/keys\n");
        }
    }

    /// Adds a node whose list of founding members is `members`, without starting it.
    pub(crate) fn add(&mut self, name: &str, cluster_port: u16, members: &str) {
        let run = TestDirectory::new();
        run.write("root.key", &self.root_key);
        let (before, _) = recorded_config("http.yml")
            .split_once("keystore:")
            .expect("a keystore");
        let config = before.to_owned()
            + &cluster_config::section(name, cluster_port, "{RUN}", "data", members);
        self.nodes.push(Node {
            name: name.to_owned(),
            run,
            config,
            port: free_port(),
            cluster_port,
            server: None,
        });
    }

    /// Starts another node with the line `setting` in its section `cluster`, and adds it as a learner through the first node.
    pub(crate) async fn add_learner(&mut self, setting: &str) {
        let name = format!("node{}", self.nodes.len() + 1);
        self.add(&name, free_port(), "");
        let [first, .., new] = &mut self.nodes[..] else {
            panic!("a cluster")
        };
        new.config.push_str(&format!("  {setting}\n"));
        new.start();
        first.kes_ok("cluster upgrade");
        first.kes_ok(&format!(
            "cluster join --learner {name} {}",
            new.cluster_address()
        ));
        new.until_ready().await;
    }

    /// Starts a cluster of three nodes whose traffic passes through proxies, and waits until all nodes are ready.
    pub(crate) async fn start_with_proxies(seed: u64) -> (Self, Network) {
        let mut cluster = Self::prepare(3);
        let network = cluster.route_through_proxies(&mut Rng::new(seed));
        cluster.start_all();
        cluster.until_founded().await;
        (cluster, network)
    }

    /// Starts a cluster of `count` nodes and waits until all are ready.
    pub(crate) async fn start(count: usize) -> Self {
        let mut cluster = Self::prepare(count);
        cluster.start_all();
        cluster.until_founded().await;
        cluster
    }

    /// Waits until a running node reports a running leader, and returns the leader's index.
    pub(crate) async fn leader(&self) -> usize {
        let wait = Wait::up_to(WAIT_TIMEOUT);
        loop {
            for node in self.nodes.iter().filter(|node| node.is_running()) {
                let leader = node.status().await.map(|status| status["leader"].clone());
                let found = self.nodes.iter().position(|node| {
                    node.is_running() && leader.as_ref().is_some_and(|leader| *leader == *node.name)
                });
                if let Some(found) = found {
                    return found;
                }
            }

            wait.retry("nobody leads").await;
        }
    }
}
