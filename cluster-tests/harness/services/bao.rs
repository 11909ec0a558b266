//! Runs a real OpenBao server. `KES_TEST_OPENBAO` is the path of its binary.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::prerequisite::required_path;
use crate::harness::server::{TestDirectory, free_port, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// An OpenBao server with on-disk storage. Killed when dropped.
pub(crate) struct Bao {
    program: String,
    run: Arc<TestDirectory>,
    /// Raft node ID, which is also the name of the server's directory.
    node: String,
    child: Option<Child>,
    port: u16,
    unseal_key: String,
    token: String,
}

impl Bao {
    /// Starts and unseals a new server with its files in `run`.
    pub(crate) fn start(run: &Arc<TestDirectory>) -> Self {
        let mut bao = Self::prepare(run, "bao");
        bao.launch();
        let init = bao.put(
            "sys/init",
            &json!({ "secret_shares": 1, "secret_threshold": 1 }),
        );
        bao.unseal_key = init["keys_base64"][0].as_str().expect("a key").to_owned();
        bao.token = init["root_token"].as_str().expect("a token").to_owned();
        bao.unseal();
        bao
    }

    /// Starts a new server that unseals itself with the `seal` configuration block.
    pub(crate) fn start_with_auto_unseal(run: &Arc<TestDirectory>, seal: &str) -> Self {
        let mut bao = Self::prepare(run, "bao");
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
    pub(crate) fn set_seal_config(&self, seal: &str) {
        let file = format!("{}.hcl", self.node);
        let config = self.run.read(&file);
        let (before, _) = config.split_once("seal \"").unwrap_or((&config, ""));
        self.run.write(&file, format!("{before}{seal}"));
    }

    /// Adds a listener that requires mutual TLS, effective from the next start, and returns its URL. It presents
    /// `bao.crt` with the key `bao.key`, and accepts only the client certificate `bao-clients.crt`.
    pub(crate) fn add_tls_listener(&self) -> String {
        let (file, port) = (format!("{}.hcl", self.node), free_port());
        let [certificate, key, client] = ["bao.crt", "bao.key", "bao-clients.crt"]
            .map(|name| self.run.path(name).display().to_string());
        let listener = format!(
            r#"listener "tcp" {{
  address = "127.0.0.1:{port}"
  cluster_address = "127.0.0.1:{cluster}"
  tls_cert_file = "{certificate}"
  tls_key_file = "{key}"
  tls_require_and_verify_client_cert = true
  tls_client_ca_file = "{client}"
}}
"#,
            cluster = free_port()
        );
        self.run.write(&file, self.run.read(&file) + &listener);
        format!("https://127.0.0.1:{port}")
    }

    /// Adds a standby server to the cluster. A standby serves reads itself.
    pub(crate) fn add_standby(&self, node: &str) -> Self {
        let mut bao = Self::prepare(&self.run, node);
        bao.unseal_key.clone_from(&self.unseal_key);
        bao.token.clone_from(&self.token);
        bao.launch();
        let leader = json!({ "leader_api_addr": self.url() });
        bao.put("sys/storage/raft/join", &leader);
        bao.unseal_member();
        bao
    }

    fn prepare(run: &Arc<TestDirectory>, node: &str) -> Self {
        let (port, cluster) = (free_port(), free_port());
        std::fs::create_dir(run.path(node)).expect("directory");
        let path = run.path(node).display().to_string();
        run.write(
            &format!("{node}.hcl"),
            format!(
                r#"storage "raft" {{
  path = "{path}"
  node_id = "{node}"
  performance_multiplier = 1
}}
listener "tcp" {{
  address = "127.0.0.1:{port}"
  cluster_address = "127.0.0.1:{cluster}"
  tls_disable = true
}}
api_addr = "http://127.0.0.1:{port}"
cluster_addr = "http://127.0.0.1:{cluster}"
"#
            ),
        );
        Self {
            program: required_path("KES_TEST_OPENBAO"),
            run: Arc::clone(run),
            node: node.to_owned(),
            child: None,
            port,
            unseal_key: String::new(),
            token: String::new(),
        }
    }

    /// Starts the process, or restarts it after [`Self::kill`]. The server starts sealed.
    pub(crate) fn launch(&mut self) {
        let child = Command::new(&self.program)
            .arg("server")
            .arg(format!(
                "-config={}",
                self.run.path(&format!("{}.hcl", self.node)).display()
            ))
            // With more threads, Go's scheduler spends processor time on looking for work.
            .env("GOMAXPROCS", "1")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("{}: {error}", self.program));
        self.child = Some(child);
        wait_for("OpenBao to answer", WAIT_TIMEOUT, || {
            self.try_root_request("GET", "sys/seal-status", &json!(null))
        });
    }

    /// Adds the commands `bao` and `vault` to `directory`. They use this server, with the root token.
    pub(crate) fn install_command_line(&self, directory: &str) {
        self.run.set_variable("BAO_ADDR", &self.url());
        self.run.set_variable("BAO_TOKEN", &self.token);
        for name in ["bao", "vault"] {
            let link = self.run.path(directory).join(name);
            std::os::unix::fs::symlink(&self.program, link).expect("a link");
        }
    }

    /// Kills the process.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends a signal to the process.
    pub(crate) fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("a running server");
        kill_process(Pid::from_child(child), signal).expect("signal");
    }

    pub(crate) fn seal(&self) {
        self.put("sys/seal", &json!({}));
    }

    /// Unseals the server and waits until it is active.
    pub(crate) fn unseal(&self) {
        self.put("sys/unseal", &json!({ "key": self.unseal_key }));
        wait_for("OpenBao to be active", WAIT_TIMEOUT, || {
            let (status, _) = self.try_root_request("GET", "sys/health", &json!(null))?;
            (status == 200).then_some(())
        });
    }

    /// Unseals a member of a cluster and waits until it serves, as the active server or as a standby.
    pub(crate) fn unseal_member(&self) {
        self.put("sys/unseal", &json!({ "key": self.unseal_key }));
        // The member accepts the token only after it has replicated the data.
        wait_for("the member to be ready", WAIT_TIMEOUT, || {
            let (status, _) = self.try_root_request("GET", "sys/mounts", &json!(null))?;
            (status == 200).then_some(())
        });
    }

    /// Waits until the cluster has `count` voters. Shortens the default delay of 10 s before a new member becomes a
    /// voter.
    pub(crate) fn wait_for_voters(&self, count: usize) {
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
    pub(crate) fn is_active(&self) -> bool {
        let answer = self.try_root_request("GET", "sys/leader", &json!(null));
        let leader = answer.and_then(|(_, body)| serde_json::from_str::<Value>(&body).ok());
        leader.is_some_and(|leader| leader["is_self"] == true)
    }

    /// Runs `bao operator raft snapshot COMMAND FILE` against this server. Returns whether it succeeded.
    pub(crate) fn snapshot(&self, command: &str, file: &str) -> bool {
        let mut tool = self.run.program(
            &self.program,
            &["operator", "raft", "snapshot", command, file],
        );
        tool.env("BAO_ADDR", self.url())
            .env("BAO_TOKEN", &self.token);
        output_within(&mut tool, WAIT_TIMEOUT).status.success()
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's base URL.
    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Mounts a KV engine of `version` at `path` and waits until it is usable.
    pub(crate) fn mount(&self, path: &str, version: &str) {
        let options = json!({ "type": "kv", "options": { "version": version } });
        self.put(&format!("sys/mounts/{path}"), &options);
        let listed = if version == "2" {
            format!("{path}/metadata")
        } else {
            path.to_owned()
        };
        // Version 2 of the engine initializes in the background.
        wait_for("the engine", WAIT_TIMEOUT, || {
            let (status, _) =
                self.try_root_request("GET", &format!("{listed}?list=true"), &json!(null))?;
            (status == 404).then_some(())
        });
    }

    /// Creates an AppRole with `policy` and the settings `role`. Returns its role ID and a secret ID.
    pub(crate) fn app_role(&self, policy: &str, role: &Value) -> (String, String) {
        self.put("sys/policies/acl/kes", &json!({ "policy": policy }));
        let _ = self.try_root_request("PUT", "sys/auth/approle", &json!({ "type": "approle" }));
        self.put("auth/approle/role/kes", role);
        let id = self.root_request("GET", "auth/approle/role/kes/role-id", &json!(null));
        let secret = self.put("auth/approle/role/kes/secret-id", &json!({}));
        let text =
            |answer: &Value, key: &str| answer["data"][key].as_str().expect("text").to_owned();
        (text(&id, "role_id"), text(&secret, "secret_id"))
    }

    /// Waits until this server knows a newly created role, and then logs in. Polling with logins would lock the role.
    pub(crate) fn wait_for_role(&self, (id, secret): &(String, String)) {
        wait_for("the role's secret to be known", WAIT_TIMEOUT, || {
            let path = "auth/approle/role/kes/secret-id?list=true";
            let (status, _) = self.try_root_request("GET", path, &json!(null))?;
            (status == 200).then_some(())
        });
        let login = json!({ "role_id": id, "secret_id": secret });
        self.put("auth/approle/login", &login);
    }

    /// Sends a `PUT` request with the root token. Panics unless it succeeds.
    pub(crate) fn put(&self, path: &str, body: &Value) -> Value {
        self.root_request("PUT", path, body)
    }

    /// Sends a request with the root token. Panics unless it succeeds.
    pub(crate) fn root_request(&self, method: &str, path: &str, body: &Value) -> Value {
        let (status, answer) = self
            .try_root_request(method, path, body)
            .expect("an answer");
        assert!(status < 300, "{method} {path}: {status} {answer}");
        serde_json::from_str(&answer).unwrap_or_default()
    }

    /// Sends a request and returns the status and body, or `None` if there is no response. Uses HTTP/1.0, so that the
    /// body ends with the connection.
    pub(crate) fn try_root_request(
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
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some((status, body.to_owned()))
    }
}

impl Drop for Bao {
    fn drop(&mut self) {
        self.kill();
    }
}
