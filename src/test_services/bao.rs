//! Runs a real OpenBao server. `KES_TEST_OPENBAO` is the path of its binary.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::ports::free_port;
use crate::wait::{WAIT_TIMEOUT, wait_for};

/// A directory for the files of servers, which exists as long as this value.
pub trait Directory: AsRef<Path> + Send + Sync + 'static {}

impl<T: AsRef<Path> + Send + Sync + 'static> Directory for T {}

/// An OpenBao server. Killed when dropped.
pub struct Bao {
    pub program: PathBuf,
    /// Whether the server uses only one processor. With more, Go's scheduler spends processor time
    /// on looking for work.
    pub is_single_threaded: bool,
    directory: Arc<dyn Directory>,
    config: String,
    /// Raft node ID, which is also the name of the server's directory.
    node: String,
    child: Option<Child>,
    port: u16,
    cluster_port: u16,
    unseal_key: String,
    /// The root token.
    pub token: String,
}

impl Bao {
    /// Starts and unseals a new server with its files in `directory`.
    pub fn start(directory: &Arc<impl Directory>) -> Self {
        Self::prepare(directory.clone(), "bao").initialize()
    }

    /// Starts a new server that unseals itself with the `seal` configuration block.
    pub fn start_with_auto_unseal(directory: &Arc<impl Directory>, seal: &str) -> Self {
        let mut bao = Self::prepare(directory.clone(), "bao");
        bao.set_seal_config(seal);
        bao.launch();
        let shares = json!({ "recovery_shares": 1, "recovery_threshold": 1 });
        let init = bao.put("sys/init", &shares);
        bao.token = init["root_token"].as_str().expect("a token").to_owned();
        wait_for("OpenBao to be active", WAIT_TIMEOUT, || {
            bao.is_active().then_some(())
        });
        bao
    }

    /// Sets the server's `seal` (auto-unseal) configuration block, effective from the next start.
    pub fn set_seal_config(&mut self, seal: &str) {
        // Replace everything from the former block on, or append if there is no such block.
        let start = self.config.find("seal \"").unwrap_or(self.config.len());
        self.config.replace_range(start.., seal);
    }

    /// Adds a TLS listener, effective from the next start, and returns its port. The arguments are
    /// names of files in the directory. With `clients`, the listener requires a certificate that
    /// this file verifies.
    pub fn add_tls_listener(&mut self, certificate: &str, key: &str, clients: Option<&str>) -> u16 {
        let mut tls = format!("tls_cert_file = {certificate:?}\ntls_key_file = {key:?}");
        if let Some(clients) = clients {
            tls += &format!(
                "\ntls_require_and_verify_client_cert = true\ntls_client_ca_file = {clients:?}"
            );
        }
        let port = free_port();
        self.config += &listener(port, free_port(), &tls);
        port
    }

    /// Adds a standby server to the cluster. A standby serves reads itself.
    pub fn add_standby(&self, node: &str) -> Self {
        Self::prepare(Arc::clone(&self.directory), node).join(self)
    }

    /// Configures a server with Raft storage, for [`Self::initialize`] or [`Self::join`].
    pub fn prepare(directory: Arc<dyn Directory>, node: &str) -> Self {
        let path = (*directory).as_ref().join(node);
        std::fs::create_dir(&path).expect("directory");
        let storage = format!(
            "storage \"raft\" {{\npath = {path:?}\nnode_id = {node:?}\nperformance_multiplier = 1\n\
             }}"
        );
        Self::with_storage(directory, node, &storage)
    }

    /// Configures a single server that starts quickly, and loses its data when it stops.
    pub fn prepare_in_memory(directory: Arc<dyn Directory>) -> Self {
        Self::with_storage(directory, "bao", r#"storage "inmem" {}"#)
    }

    fn with_storage(directory: Arc<dyn Directory>, node: &str, storage: &str) -> Self {
        let (port, cluster_port) = (free_port(), free_port());
        let addresses = format!(
            "api_addr = \"http://127.0.0.1:{port}\"\n\
             cluster_addr = \"http://127.0.0.1:{cluster_port}\""
        );
        Self {
            program: std::env::var_os("KES_TEST_OPENBAO")
                .unwrap_or_default()
                .into(),
            is_single_threaded: true,
            directory,
            config: format!(
                "{storage}\n{addresses}\n{}",
                listener(port, cluster_port, "tls_disable = true")
            ),
            node: node.to_owned(),
            child: None,
            port,
            cluster_port,
            unseal_key: String::new(),
            token: String::new(),
        }
    }

    /// Makes the other servers reach this one through a proxy. Call this before the first start.
    /// `proxy` receives this server's cluster port, and returns the port of the proxy.
    pub fn route_cluster_traffic(&mut self, proxy: impl FnOnce(u16) -> u16) {
        let setting = |port| format!("cluster_addr = \"http://127.0.0.1:{port}\"");
        let own_port = self.cluster_port;
        self.config = self
            .config
            .replace(&setting(own_port), &setting(proxy(own_port)));
    }

    /// Starts and unseals a prepared server as the first of its cluster.
    pub fn initialize(mut self) -> Self {
        self.launch();
        let init = self.put(
            "sys/init",
            &json!({ "secret_shares": 1, "secret_threshold": 1 }),
        );
        self.unseal_key = init["keys_base64"][0].as_str().expect("a key").to_owned();
        self.token = init["root_token"].as_str().expect("a token").to_owned();
        self.unseal();
        self
    }

    /// Starts and unseals a prepared server as a standby of `active`.
    pub fn join(mut self, active: &Self) -> Self {
        self.unseal_key.clone_from(&active.unseal_key);
        self.token.clone_from(&active.token);
        self.launch();
        self.put(
            "sys/storage/raft/join",
            &json!({ "leader_api_addr": active.url() }),
        );
        self.unseal_member();
        self
    }

    /// Starts the process, or restarts it after [`Self::kill`]. The server starts sealed.
    pub fn launch(&mut self) {
        let file = format!("{}.hcl", self.node);
        std::fs::write((*self.directory).as_ref().join(&file), &self.config).expect("written");
        let child = self.command().args(["server", "-config", &file]).spawn();
        self.child = Some(child.expect(
            "OpenBao at KES_TEST_OPENBAO: see 'Ignored tests' in src/docs/design/testing.md",
        ));
        wait_for("OpenBao to answer", WAIT_TIMEOUT, || {
            self.try_root_request("GET", "sys/seal-status", &json!(null))
        });
    }

    fn command(&self) -> Command {
        let directory = (*self.directory).as_ref();
        let mut command = Command::new(self.program.canonicalize().unwrap_or_default());
        command
            .current_dir(directory)
            .env_clear()
            .env("HOME", directory)
            .envs(self.is_single_threaded.then_some(("GOMAXPROCS", "1")))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command
    }

    /// Returns the process ID, or `None` if the server is not running.
    pub fn process_id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Kills the process.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("a running server");
        kill_process(Pid::from_child(child), signal).expect("signal");
    }

    pub fn seal(&self) {
        self.put("sys/seal", &json!({}));
    }

    /// Unseals the server and waits until it is active.
    pub fn unseal(&self) {
        self.put("sys/unseal", &json!({ "key": self.unseal_key }));
        wait_for("OpenBao to be active", WAIT_TIMEOUT, || {
            let (status, _) = self.try_root_request("GET", "sys/health", &json!(null))?;
            (status == 200).then_some(())
        });
    }

    /// Returns whether the server reports that it is sealed.
    pub fn is_sealed(&self) -> bool {
        self.reports_flag("sys/seal-status", "sealed")
    }

    /// Makes one attempt to unseal the server if it is sealed. Doesn't wait until it serves.
    pub fn unseal_if_sealed(&self) {
        if self.is_sealed() {
            let key = json!({ "key": self.unseal_key });
            // Ignore the error: the server may still be sealing itself, and the caller tries again.
            let _ = self.try_root_request("PUT", "sys/unseal", &key);
        }
    }

    /// Unseals a member of a cluster and waits until it serves, as the active server or as a
    /// standby.
    pub fn unseal_member(&self) {
        self.put("sys/unseal", &json!({ "key": self.unseal_key }));
        // The member accepts the token only after it has replicated the data.
        wait_for("the member to be ready", WAIT_TIMEOUT, || {
            let (status, _) = self.try_root_request("GET", "sys/mounts", &json!(null))?;
            (status == 200).then_some(())
        });
    }

    /// Waits until the cluster has `count` voters. Shortens the default delay of 10 s before a new
    /// member becomes a voter.
    pub fn wait_for_voters(&self, count: usize) {
        let settings = json!({ "server_stabilization_time": "1s" });
        self.put("sys/storage/raft/autopilot/configuration", &settings);
        wait_for("the members to have votes", WAIT_TIMEOUT, || {
            let path = "sys/storage/raft/configuration";
            let members = self.root_request("GET", path, &json!(null));
            let members = members["data"]["config"]["servers"].as_array()?;
            let voters = members.iter().filter(|member| member["voter"] == true);
            (voters.count() == count).then_some(())
        });
    }

    /// Returns whether this server is the active one of its cluster.
    pub fn is_active(&self) -> bool {
        self.reports_flag("sys/leader", "is_self")
    }

    /// Returns whether the server responds at `path` with a body in which `field` is true.
    fn reports_flag(&self, path: &str, field: &str) -> bool {
        self.try_root_request("GET", path, &json!(null))
            .and_then(|(_, body)| serde_json::from_str::<Value>(&body).ok())
            .is_some_and(|body| body[field] == true)
    }

    /// Runs `bao operator raft snapshot COMMAND FILE` against this server. Returns whether it
    /// succeeded.
    pub fn snapshot(&self, command: &str, file: &str) -> bool {
        // The command has a time limit of its own.
        self.command()
            .args(["operator", "raft", "snapshot", command, file])
            .env("BAO_ADDR", self.url())
            .env("BAO_TOKEN", &self.token)
            .status()
            .expect("OpenBao")
            .success()
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's base URL.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Mounts a KV engine of `version` at `path` and waits until it is usable.
    pub fn mount(&self, path: &str, version: &str) {
        let options = json!({ "type": "kv", "options": { "version": version } });
        self.put(&format!("sys/mounts/{path}"), &options);
        let list_path = if version == "2" {
            format!("{path}/metadata")
        } else {
            path.to_owned()
        };
        // Version 2 of the engine initializes in the background. Once it is usable, listing the
        // empty mount gives 404.
        wait_for("the engine", WAIT_TIMEOUT, || {
            let (status, _) =
                self.try_root_request("GET", &format!("{list_path}?list=true"), &json!(null))?;
            (status == 404).then_some(())
        });
    }

    /// Creates an AppRole with `policy` and the settings `role`. Returns its role ID and a secret
    /// ID.
    pub fn app_role(&self, policy: &str, role: &Value) -> (String, String) {
        self.put("sys/policies/acl/kes", &json!({ "policy": policy }));
        // Ignore the error: an earlier call may have enabled the login method.
        let _ = self.try_root_request("PUT", "sys/auth/approle", &json!({ "type": "approle" }));
        self.put("auth/approle/role/kes", role);
        let id = self.root_request("GET", "auth/approle/role/kes/role-id", &json!(null));
        let secret = self.put("auth/approle/role/kes/secret-id", &json!({}));
        let text =
            |response: &Value, key: &str| response["data"][key].as_str().expect("text").to_owned();
        (text(&id, "role_id"), text(&secret, "secret_id"))
    }

    /// Waits until this server knows a newly created role, and then logs in. Polling with logins
    /// would lock the role.
    pub fn wait_for_role(&self, (id, secret): &(String, String)) {
        wait_for("the role's secret to be known", WAIT_TIMEOUT, || {
            let path = "auth/approle/role/kes/secret-id?list=true";
            let (status, _) = self.try_root_request("GET", path, &json!(null))?;
            (status == 200).then_some(())
        });
        let login = json!({ "role_id": id, "secret_id": secret });
        self.put("auth/approle/login", &login);
    }

    /// Sends a `PUT` request with the root token. Panics unless it succeeds.
    pub fn put(&self, path: &str, body: &Value) -> Value {
        self.root_request("PUT", path, body)
    }

    /// Sends a request with the root token. Panics unless it succeeds.
    pub fn root_request(&self, method: &str, path: &str, body: &Value) -> Value {
        // Retry during an election. On a busy machine, the active node of a cluster can lose its
        // leadership, because it must reach the other nodes every half second.
        let election_errors = ["leadership lost", "not active", "not the leader"];
        let (status, response) = wait_for("an active node", WAIT_TIMEOUT, || {
            let (status, response) = self
                .try_root_request(method, path, body)
                .expect("a response");
            let is_election =
                status >= 500 && election_errors.iter().any(|text| response.contains(text));
            (!is_election).then_some((status, response))
        });
        assert!(status < 300, "{method} {path}: {status} {response}");
        serde_json::from_str(&response).unwrap_or_default()
    }

    /// Sends a request and returns the status and body, or `None` if there is no response. Uses
    /// HTTP/1.0, so that the body ends with the connection.
    pub fn try_root_request(
        &self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Option<(u16, String)> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let mut stream = TcpStream::connect_timeout(&address, WAIT_TIMEOUT).ok()?;
        stream
            .set_read_timeout(Some(WAIT_TIMEOUT))
            .expect("time-out");

        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let token = &self.token;
        let length = body.len();
        let request = format!(
            "{method} /v1/{path} HTTP/1.0\r\nHost: bao\r\nX-Vault-Token: {token}\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).ok()?;

        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some((status, body.to_owned()))
    }
}

impl Drop for Bao {
    fn drop(&mut self) {
        self.kill();
    }
}

fn listener(port: u16, cluster_port: u16, tls: &str) -> String {
    format!(
        "listener \"tcp\" {{\naddress = \"127.0.0.1:{port}\"\n\
         cluster_address = \"127.0.0.1:{cluster_port}\"\n{tls}\n}}\n"
    )
}
