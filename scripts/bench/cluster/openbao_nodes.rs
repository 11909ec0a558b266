//! Runs three OpenBao nodes with Raft storage and the `transit` engine.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::creates::{CreateRequestBuilder, new_name};
use super::nodes::COUNT;
use super::transit::{self, request};
use crate::client::{Credentials, Target};
use crate::operation::EncodedRequest;
use crate::process::Server;
use crate::servers::free_address;
use crate::{Failure, KEY_NAME};

/// Timeout for a node to reach an expected state.
const STATE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// The nodes of the OpenBao cluster. One of them may be down.
pub(super) struct OpenBao {
    program: PathBuf,
    directory: PathBuf,
    pub(super) targets: Vec<Target>,
    servers: Vec<Option<Server>>,
    token: String,
    unseal_key: String,
}

impl OpenBao {
    /// Starts the nodes. The first one becomes the leader.
    pub(super) async fn start(directory: &Path, program: &Path) -> Result<Self, Failure> {
        let credentials = Credentials::generate()?;
        let certificate = credentials.server_certificate_pem();
        std::fs::write(directory.join("bao.crt"), &certificate)?;
        std::fs::write(
            directory.join("bao.key"),
            credentials.server_key_pem().expose(),
        )?;
        let mut bao = Self {
            program: program.to_owned(),
            directory: directory.to_owned(),
            targets: Vec::new(),
            servers: Vec::new(),
            token: String::new(),
            unseal_key: String::new(),
        };
        for index in 0..COUNT {
            let target = Target::new(free_address(), &credentials)?;
            std::fs::create_dir(directory.join(format!("bao{index}")))?;
            let config = configuration(directory, index, target.address.port());
            std::fs::write(directory.join(format!("bao{index}.hcl")), config)?;
            bao.targets.push(target);
            let server = bao.spawn(index).await?;
            bao.servers.push(Some(server));
            if index == 0 {
                let shares = json!({ "secret_shares": 1, "secret_threshold": 1 });
                let keys = bao.send_request(0, "PUT", "sys/init", &shares).await?;
                let text = |value: &Value| value.as_str().map(str::to_owned);
                bao.unseal_key = text(&keys["keys_base64"][0]).ok_or("no unseal key")?;
                bao.token = text(&keys["root_token"]).ok_or("no root token")?;
            } else {
                let port = bao.targets[0].address.port();
                let leader = json!({
                    "leader_api_addr": format!("https://localhost:{port}"),
                    "leader_ca_cert": certificate,
                });
                bao.send_request(index, "PUT", "sys/storage/raft/join", &leader)
                    .await?;
            }
            bao.unseal(index).await?;
        }
        let engine = json!({ "type": "transit" });
        bao.send_request(0, "PUT", "sys/mounts/transit", &engine)
            .await?;
        bao.until_all_are_voters().await?;
        Ok(bao)
    }

    /// Waits until all nodes are voters. A new node is not a voter for its first ten seconds.
    async fn until_all_are_voters(&self) -> Result<(), Failure> {
        let started = Instant::now();
        while started.elapsed() < STATE_TIMEOUT {
            let path = "sys/storage/raft/configuration";
            let answer = self.send_request(0, "GET", path, &Value::Null).await?;
            let servers = answer["data"]["config"]["servers"].as_array();
            let votes = |server: &&Value| server["voter"] == true;
            if servers.is_some_and(|servers| servers.iter().filter(votes).count() == COUNT) {
                return Ok(());
            }
            tokio::time::sleep(POLL).await;
        }
        Err("the nodes of OpenBao get no vote".into())
    }

    async fn spawn(&self, index: usize) -> Result<Server, Failure> {
        let mut command = Command::new(&self.program);
        let config = self.directory.join(format!("bao{index}.hcl"));
        command
            .arg("server")
            .arg(format!("-config={}", config.display()));
        let log = self.directory.join(format!("bao{index}.log"));
        Server::start(&mut command, self.targets[index].clone(), &log).await
    }

    /// Unseals a node, and waits until it serves.
    async fn unseal(&self, index: usize) -> Result<(), Failure> {
        let key = json!({ "key": self.unseal_key });
        let started = Instant::now();
        loop {
            // Retry on errors: a node that has just joined has no seal yet.
            let unsealed = self.send_request(index, "PUT", "sys/unseal", &key).await;
            let serves = match unsealed {
                Ok(_) => {
                    self.send_request(index, "GET", "auth/token/lookup-self", &Value::Null)
                        .await
                }
                Err(error) => Err(error),
            };
            match serves {
                Ok(_) => return Ok(()),
                Err(error) if started.elapsed() > STATE_TIMEOUT => return Err(error),
                Err(_) => tokio::time::sleep(POLL).await,
            }
        }
    }

    async fn send_request(
        &self,
        index: usize,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<Value, Failure> {
        let mut connection = self.targets[index].connect_http1().await?;
        let request = request(&self.token, method, path, body);
        let reply = connection.exchange(&request).await?;
        let answered = reply.expect_ok();
        answered.map_err(|error| format!("OpenBao, {method} {path}: {error}"))?;
        Ok(serde_json::from_slice(reply.body).unwrap_or_default())
    }

    /// Returns a builder for requests that create transit keys.
    pub(super) fn create_requests(&self) -> CreateRequestBuilder {
        let token = self.token.clone();
        Arc::new(move || {
            let path = format!("transit/keys/{}", new_name());
            request(&token, "PUT", &path, &json!({}))
        })
    }

    /// Creates a key, and returns a request that decrypts a data key with it.
    pub(super) async fn decrypt_request(&self) -> Result<Arc<EncodedRequest>, Failure> {
        let leader = self.leader().await?;
        let path = format!("transit/keys/{KEY_NAME}");
        self.send_request(leader, "PUT", &path, &json!({})).await?;
        let mut connection = self.targets[leader].connect_http1().await?;
        transit::decrypt_request(&mut connection, &self.token).await
    }

    /// Waits for a leader and returns its index.
    pub(super) async fn leader(&self) -> Result<usize, Failure> {
        let started = Instant::now();
        while started.elapsed() < STATE_TIMEOUT {
            for index in 0..COUNT {
                if self.servers[index].is_none() {
                    continue;
                }
                let asked = self
                    .send_request(index, "GET", "sys/leader", &Value::Null)
                    .await;
                if asked.is_ok_and(|answer| answer["is_self"] == true) {
                    return Ok(index);
                }
            }
            tokio::time::sleep(POLL).await;
        }
        Err("OpenBao has no leader".into())
    }

    /// Returns the process of a node, or an error if the node is down.
    pub(super) fn server(&self, index: usize) -> Result<&Server, Failure> {
        let server = self.servers[index].as_ref();
        server.ok_or_else(|| format!("OpenBao's node {index} is down").into())
    }

    /// Kills a node.
    pub(super) fn kill(&mut self, index: usize) {
        drop(self.servers[index].take());
    }

    /// Restarts and unseals a node that was killed.
    pub(super) async fn restart(&mut self, index: usize) -> Result<(), Failure> {
        self.servers[index] = Some(self.spawn(index).await?);
        self.unseal(index).await
    }
}

fn configuration(directory: &Path, index: usize, port: u16) -> String {
    let directory = directory.display();
    let cluster = free_address();
    format!(
        r#"storage "raft" {{
  path = "{directory}/bao{index}"
  node_id = "bao{index}"
  performance_multiplier = 1
}}
listener "tcp" {{
  address = "127.0.0.1:{port}"
  cluster_address = "{cluster}"
  tls_cert_file = "{directory}/bao.crt"
  tls_key_file = "{directory}/bao.key"
}}
api_addr = "https://localhost:{port}"
cluster_addr = "https://{cluster}"
"#
    )
}
