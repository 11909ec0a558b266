//! Runs a three-node cluster as processes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use keswick_base::secret::SecretString;
use keswick_crypto::at_rest::RootKey;
use keswick_test_services::cluster_config;
use keswick_test_services::ports::free_port;
use serde_json::Value;

use crate::Failure;
use crate::client::{Credentials, Http1, Target};
use crate::operation::http1_request;
use crate::process::Server;
use crate::servers::free_address;

/// Number of nodes.
pub(super) const COUNT: usize = 3;

/// Timeout for the cluster to reach an expected state.
const STATE_TIMEOUT: Duration = Duration::from_secs(60);

/// Polling interval.
const POLL: Duration = Duration::from_millis(2);

/// The nodes of the cluster. One of them may be down.
pub(super) struct Nodes {
    pub(super) targets: Vec<Target>,
    /// API key of the admin.
    pub(super) admin_key: SecretString,
    servers: Vec<Option<Server>>,
    directory: PathBuf,
    kes: PathBuf,
}

impl Nodes {
    /// Starts the nodes and waits until all are ready. `sections` returns additional configuration for the node with
    /// the given index.
    pub(super) async fn start(
        directory: &Path,
        kes: &Path,
        sections: impl Fn(usize) -> String,
    ) -> Result<Self, Failure> {
        let credentials = Credentials::generate()?;
        let write = |name: &str, text: &str| std::fs::write(directory.join(name), text);
        write("server.crt", &credentials.server_certificate_pem())?;
        write("server.key", credentials.server_key_pem().expose())?;
        write("root.key", RootKey::generate()?.to_text().expose())?;

        let ports = [(); COUNT].map(|()| free_port());
        let members = cluster_config::members(0, &ports);
        let mut nodes = Self {
            targets: Vec::new(),
            admin_key: credentials.admin_key(),
            servers: Vec::new(),
            directory: directory.to_owned(),
            kes: kes.to_owned(),
        };

        for (index, port) in ports.into_iter().enumerate() {
            let target = Target::new(free_address(), &credentials)?;
            let (address, admin) = (target.address, credentials.admin_identity());
            let path = directory.to_string_lossy();
            let cluster = cluster_config::section(
                &format!("node{index}"),
                port,
                &path,
                &format!("data{index}"),
                &members,
            );
            let more = sections(index);
            // Set `keep_deleted: 0s`, because removed keys would accumulate and hide any other growth.
            let config = format!(
                "version: v1\naddress: {address}\nadmin:\n  identity: {admin}\n\
                 tls:\n  key: {path}/server.key\n  cert: {path}/server.crt\n\
                 log:\n  error: on\n  audit: off\n\
                 {cluster}  keep_deleted: 0s\n{more}"
            );
            write(&format!("node{index}.yml"), &config)?;
            nodes.targets.push(target);
            nodes.servers.push(None);
        }

        nodes.restart_all().await?;
        Ok(nodes)
    }

    /// Kills any running nodes, starts all nodes and waits until they are ready.
    pub(super) async fn restart_all(&mut self) -> Result<(), Failure> {
        self.servers
            .iter_mut()
            .for_each(|server| drop(server.take()));
        for index in 0..COUNT {
            self.servers[index] = Some(self.spawn(index).await?);
        }
        for index in 0..COUNT {
            self.until_ready(index).await?;
        }
        Ok(())
    }

    async fn spawn(&self, index: usize) -> Result<Server, Failure> {
        let mut command = Command::new(&self.kes);
        let config = self.directory.join(format!("node{index}.yml"));
        command.arg("server").arg("--config").arg(config);
        let log = self.directory.join(format!("node{index}.log"));
        Server::start(&mut command, self.targets[index].clone(), &log).await
    }

    /// Starts a node that is down, and returns how long it took to become ready.
    pub(super) async fn restart(&mut self, index: usize) -> Result<Duration, Failure> {
        let started = Instant::now();
        self.servers[index] = Some(self.spawn(index).await?);
        self.until_ready(index).await?;
        Ok(started.elapsed())
    }

    /// Returns the process of a node, or an error if the node is down.
    pub(super) fn server(&self, index: usize) -> Result<&Server, Failure> {
        self.servers[index]
            .as_ref()
            .ok_or_else(|| format!("node{index} is down").into())
    }

    /// Takes ownership of a node's process, so that the caller can terminate it.
    pub(super) fn take(&mut self, index: usize) -> Result<Server, Failure> {
        self.servers[index]
            .take()
            .ok_or_else(|| format!("node{index} is down").into())
    }

    /// Waits until the node is ready.
    async fn until_ready(&self, index: usize) -> Result<(), Failure> {
        let request = http1_request("GET", "/v1/ready", b"");
        self.poll_until(
            index,
            &format!("node{index} is not ready"),
            &request,
            |_| true,
        )
        .await
        .map(drop)
    }

    /// Waits until every node reports a healthy cluster, and returns the index of the leader.
    pub(super) async fn until_healthy(&self) -> Result<usize, Failure> {
        let request = http1_request("GET", "/v1/cluster/status", b"");
        let is_healthy = |body: &[u8]| {
            let status: Value = serde_json::from_slice(body).unwrap_or_default();
            status["health"] == "healthy" && status["leader"] != ""
        };
        let mut leader = Value::Null;
        for index in 0..COUNT {
            let body = self
                .poll_until(index, "the cluster is not healthy", &request, is_healthy)
                .await?;
            leader = serde_json::from_slice::<Value>(&body)?["leader"].clone();
        }
        let leads = |index: &usize| leader == format!("node{index}");
        (0..COUNT).find(leads).ok_or_else(|| "nobody leads".into())
    }

    /// Waits for a leader and returns the current term.
    pub(super) async fn term(&self) -> Result<u64, Failure> {
        let request = http1_request("GET", "/v1/cluster/status", b"");
        let status = |body: &[u8]| serde_json::from_slice::<Value>(body).unwrap_or_default();
        let has_leader = |body: &[u8]| status(body)["leader"] != "";
        let body = self
            .poll_until(0, "nobody leads", &request, has_leader)
            .await?;
        Ok(status(&body)["term"].as_u64().ok_or("no term")?)
    }

    /// Repeats `request` on one node until it returns 200 with a body that satisfies `is_wanted`. Fails with
    /// `complaint` on timeout.
    async fn poll_until(
        &self,
        index: usize,
        complaint: &str,
        request: &[u8],
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<u8>, Failure> {
        let started = Instant::now();
        let mut connection: Option<Http1> = None;
        while started.elapsed() < STATE_TIMEOUT {
            if connection.is_none() {
                connection = self.targets[index].connect_http1().await.ok();
            }
            if let Some(open) = connection.as_mut() {
                match open.exchange(request).await {
                    Ok(reply) if reply.status == 200 && is_wanted(reply.body) => {
                        return Ok(reply.body.to_vec());
                    }
                    Ok(_) => {}
                    Err(_) => connection = None,
                }
            }
            tokio::time::sleep(POLL).await;
        }
        Err(complaint.into())
    }

    /// Returns the directory of a node's Raft snapshots.
    pub(super) fn snapshots(&self, index: usize) -> PathBuf {
        self.directory.join(format!("data{index}/snapshots"))
    }

    /// Returns the first error line in a node's log, if any.
    pub(super) fn first_error_line(&self, index: usize) -> Result<Option<String>, Failure> {
        let log = std::fs::read_to_string(self.directory.join(format!("node{index}.log")))?;
        let is_error = |line: &&str| line.contains("level=ERROR");
        Ok(log.lines().find(is_error).map(str::to_owned))
    }

    /// Returns `error` with the last lines of each node's output appended.
    pub(super) fn with_node_output(&self, error: &Failure) -> Failure {
        let mut text = error.to_string();
        for (index, server) in self.servers.iter().enumerate() {
            if let Some(server) = server {
                let log = server.error_with_output(&format!("node{index}:"));
                text += &format!("\n{log}");
            }
        }
        text.into()
    }
}
