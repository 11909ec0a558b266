//! Four hosts with their files and server processes, and the keys that clients have created there.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::harness::clients::certs::api_key;
use crate::harness::cluster::root_keys::service_settings;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{Request, Response};
use crate::harness::server::edge::central;
use crate::harness::server::{Server, TestDirectory, free_port};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace, poll};

/// Time after which the operator stops waiting for a node to become ready, and reads its messages.
const READY_TIMEOUT: Duration = Duration::from_secs(4);

/// Timeout of a client that creates a key between two steps.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Why an action has not succeeded.
pub(super) enum SiteError {
    /// The action has failed with this message.
    Failed(String),
    /// The node is not ready, possibly for a moment only. The text has its status and its new log messages.
    NotReady(String),
}

/// The server process of a host.
struct Process {
    child: Child,
    /// Length of the part of the error log that the operator has read.
    log_read: usize,
}

pub(super) struct Site {
    processes: Vec<Option<Process>>,
    /// Directory with the operator's files.
    desk: Arc<TestDirectory>,
    /// Servers that unwrap root keys.
    services: Vec<Server>,
    /// Acknowledged keys, each with the HMAC that it has computed first.
    keys: Vec<(String, Option<Value>)>,
    key_attempts: usize,
    /// Time at which the current action is interrupted.
    interruption: Option<Instant>,
    /// Actions and their messages. Printed if the test fails.
    transcript: Vec<String>,
    runtime: Runtime,
    cluster: Cluster,
}

impl Site {
    /// Writes the files of three founders and a spare node, without starting them.
    pub(super) fn new() -> Self {
        let mut cluster = Cluster::prepare(3);
        cluster.add("node4", free_port(), "");
        cluster.remove_predefined_keys();
        cluster.nodes.iter().for_each(Node::write_current_config);
        let desk = TestDirectory::new();
        desk.write("old.key", &cluster.root_key);
        let certificates = cluster.nodes.iter().map(|node| node.run.read("server.crt"));
        desk.write("nodes.crt", certificates.collect::<String>());
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        Self {
            processes: cluster.nodes.iter().map(|_| None).collect(),
            desk,
            services: Vec::new(),
            keys: Vec::new(),
            key_attempts: 0,
            interruption: None,
            transcript: Vec::new(),
            runtime: runtime.enable_all().build().expect("a runtime"),
            cluster,
        }
    }

    /// Adds a line to the transcript.
    pub(super) fn note(&mut self, line: String) {
        self.transcript.push(line);
    }

    pub(super) fn pause(&self, pause: Duration) {
        self.runtime.block_on(pace(pause));
    }

    /// Performs `action` on the host `node`. An action that doesn't begin with `@` is a shell command.
    pub(super) fn perform(&mut self, action: &str, node: usize) -> Result<(), SiteError> {
        self.note(format!("node{node}: {action}"));
        let performed = match action.split_once(' ').unwrap_or((action, "")) {
            ("@start", _) => self.start(node),
            ("@stop", _) => self.end(node, Signal::TERM),
            ("@kill", _) => self.end(node, Signal::KILL),
            ("@reload", _) => self.reload(node),
            ("@ready", _) => self.until_ready(node),
            ("@create-key", _) => self.create_key(node),
            ("@use-keys", _) => self.use_keys(node),
            ("@start-service", name) => {
                let service = central();
                let settings = service_settings(name, &service);
                self.desk.write(&format!("{name}.yml"), settings);
                self.services.push(service);
                Ok(())
            }
            _ => self.shell(action, node),
        };
        if let Err(SiteError::Failed(text) | SiteError::NotReady(text)) = &performed {
            self.note(format!("    {}", text.trim().replace('\n', "\n    ")));
        }
        performed
    }

    /// Begins `action`, and kills its command and the node's server after `delay`, or when the action has ended. Then
    /// starts the server again if it was running, as a service manager does.
    pub(super) fn interrupt(&mut self, action: &str, node: usize, delay: Duration) {
        self.interruption = Some(Instant::now() + delay);
        // Ignore all errors: the operator sees them when the step is repeated.
        let _ = self.perform(action, node);
        self.interruption = None;
        if self.is_running(node) {
            let _ = self.perform("@kill", node);
            let _ = self.perform("@start", node);
        }
    }

    /// Creates a key on each node that is ready, as clients do at any time.
    pub(super) fn try_to_create_key(&mut self) {
        for node in 1..=self.processes.len() {
            let ready = self.send(node, "GET", "/v1/ready", CLIENT_TIMEOUT);
            if ready.is_some_and(|ready| ready.status == 200) {
                // Ignore the error: the key was not acknowledged.
                let _ = self.perform("@create-key", node);
            }
        }
    }

    fn node(&self, node: usize) -> &Node {
        &self.cluster.nodes[node - 1]
    }

    fn is_running(&mut self, node: usize) -> bool {
        let process = &mut self.processes[node - 1];
        process.take_if(|process| process.child.try_wait().expect("wait").is_some());
        process.is_some()
    }

    /// Polls `probe` until it returns a result. Fails if the action is interrupted before.
    fn wait(
        &mut self,
        mut probe: impl FnMut(&mut Self) -> Option<Result<(), SiteError>>,
    ) -> Result<(), SiteError> {
        let now = Instant::now();
        let remaining = self
            .interruption
            .map(|at| at.saturating_duration_since(now));
        poll(remaining.unwrap_or(WAIT_TIMEOUT), || probe(self))
            .unwrap_or_else(|| Err(SiteError::Failed("the action has not ended".to_owned())))
    }

    /// Starts the server unless it is running. Waits until the server responds, waits for a root key, or exits.
    fn start(&mut self, node: usize) -> Result<(), SiteError> {
        if self.is_running(node) {
            return Ok(());
        }
        let run = Arc::clone(&self.node(node).run);
        // The file `environment` stands for the settings of the service manager.
        let script = "[ ! -e environment ] || . ./environment; exec kes server --config server.yml";
        let mut command = self.command(script, node);
        command.stdout(File::create(run.path("server.out")).expect("a file"));
        command.stderr(File::create(run.path("server.err")).expect("a file"));
        let child = command.spawn().expect("a process");
        self.processes[node - 1] = Some(Process { child, log_read: 0 });
        self.wait(|site| {
            if !site.is_running(node) {
                return Some(Err(SiteError::Failed(run.read("server.err"))));
            }
            let waits = run.read("server.err").contains("the node waits");
            let is_sealed = run.read("server.err").contains("key shares");
            let is_up = run.read("server.out").contains("up and running");
            (is_up || waits || is_sealed).then_some(Ok(()))
        })
    }

    fn signal(&self, node: usize, signal: Signal) {
        let process = self.processes[node - 1].as_ref().expect("a process");
        kill_process(Pid::from_child(&process.child), signal).expect("a signal");
    }

    /// Ends the server with `signal`, if it is running.
    fn end(&mut self, node: usize, signal: Signal) -> Result<(), SiteError> {
        if !self.is_running(node) {
            return Ok(());
        }
        self.signal(node, signal);
        let ended = self.wait(|site| (!site.is_running(node)).then_some(Ok(())));
        let log = self.node(node).run.read("server.err");
        assert!(!log.contains("panicked at"), "node{node}: {log}");
        ended
    }

    /// Reloads the server's configuration. Restarts a server that has not finished its start, or is not running.
    fn reload(&mut self, node: usize) -> Result<(), SiteError> {
        let run = Arc::clone(&self.node(node).run);
        if !self.is_running(node) || !run.read("server.out").contains("up and running") {
            self.end(node, Signal::TERM)?;
            return self.start(node);
        }
        let completed = || run.read("server.out").matches("signal completed").count();
        let (before, log_length) = (completed(), run.read("server.err").len());
        self.signal(node, Signal::HUP);
        self.wait(|_| {
            let log = run.read("server.err");
            match log[log_length..].split_once("\nFailed to ") {
                Some((_, reason)) => Some(Err(SiteError::Failed(format!("Failed to {reason}")))),
                None => (completed() > before).then_some(Ok(())),
            }
        })
    }

    /// Builds a shell command for the host `node`, with the variables that `advice.toml` describes.
    fn command(&self, script: &str, node: usize) -> Command {
        let host = self.node(node);
        let programs = Path::new(env!("CARGO_BIN_EXE_kes"))
            .parent()
            .expect("a directory")
            .display();
        let script = format!("PATH={programs}:$PATH; {script}");

        let mut command = host.run.program("sh", &["-euc", &script]);
        command
            .env("MINIO_KES_SERVER", format!("127.0.0.1:{}", host.port))
            .env("MINIO_KES_API_KEY", api_key("admin"))
            .env("SSL_CERT_FILE", self.desk.path("nodes.crt"))
            .env("DESK", self.desk.dir())
            .env("NAME", &host.name)
            .env("ADDRESS", host.cluster_address());
        for (number, other) in (1..).zip(&self.cluster.nodes) {
            command
                .env(
                    format!("SERVER{number}"),
                    format!("127.0.0.1:{}", other.port),
                )
                .env(format!("ADDRESS{number}"), other.cluster_address())
                .env(format!("HOST{number}"), other.run.dir());
        }
        command
    }

    fn shell(&mut self, script: &str, node: usize) -> Result<(), SiteError> {
        let output = File::create(self.desk.path("output")).expect("a file");
        let mut command = self.command(script, node);
        command.stdout(output.try_clone().expect("a file"));
        let mut child = command
            .stderr(output)
            .process_group(0)
            .spawn()
            .expect("a shell");
        let result = self.wait(|site| {
            let status = child.try_wait().expect("wait")?;
            Some(if status.success() {
                Ok(())
            } else {
                Err(SiteError::Failed(site.desk.read("output")))
            })
        });
        if child.try_wait().expect("wait").is_none() {
            kill_process_group(Pid::from_child(&child), Signal::KILL).expect("a signal");
        }
        child.wait().expect("wait");
        result
    }

    /// Sends a request as the admin. Returns `None` if there is no response within `limit`.
    fn send(&self, node: usize, method: &str, path: &str, limit: Duration) -> Option<Response> {
        let request = if path.contains("/hmac/") {
            Request::new(method, path).body("{}")
        } else {
            Request::new(method, path)
        };
        let dial = self.node(node).dial();
        let sent = async { tokio::time::timeout(limit, dial.request(&request)).await };
        self.runtime.block_on(sent).ok()?.ok()
    }

    fn until_ready(&mut self, node: usize) -> Result<(), SiteError> {
        let wait = Wait::up_to(READY_TIMEOUT);
        self.wait(|site| {
            let ready = site.send(node, "GET", "/v1/ready", WAIT_TIMEOUT);
            if ready.as_ref().is_some_and(|ready| ready.status == 200) {
                return Some(Ok(()));
            }
            let reason = ready.map_or_else(String::new, |ready| ready.text());
            if !wait.is_over() && !reason.contains("sealed") {
                site.pause(Duration::from_millis(100));
                return None;
            }
            Some(Err(site.not_ready(node, &reason)))
        })
    }

    /// Collects what the operator reads about a node that has responded with `reason`, or not at all.
    fn not_ready(&mut self, node: usize, reason: &str) -> SiteError {
        let log = self.node(node).run.path("server.err");
        let log = std::fs::read_to_string(log).unwrap_or_default();
        if !self.is_running(node) {
            return SiteError::Failed(format!("the service is not running\n{log}"));
        }
        let status = self.send(node, "GET", "/v1/cluster/status", WAIT_TIMEOUT);
        let status = status.map(|status| status.json()).unwrap_or_default();
        let errors: String = status["members"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|member| {
                let (name, error) = (member["name"].as_str()?, member["error"].as_str()?);
                Some(format!("{name}: {error}\n"))
            })
            .collect();
        let process = self.processes[node - 1].as_mut().expect("a process");
        let read = std::mem::replace(&mut process.log_read, log.len());
        SiteError::NotReady(format!("{reason}\n{errors}{}", &log[read..]))
    }

    fn create_key(&mut self, node: usize) -> Result<(), SiteError> {
        self.until_ready(node)?;
        self.key_attempts += 1;
        let name = format!("key-{}", self.key_attempts);
        self.expect_success(node, &format!("/v1/key/create/{name}"))?;
        let hmac = self.expect_success(node, &format!("/v1/key/hmac/{name}"));
        self.keys.push((name, hmac.ok()));
        Ok(())
    }

    /// Checks that the node has every acknowledged key, with its original value.
    fn use_keys(&mut self, node: usize) -> Result<(), SiteError> {
        self.until_ready(node)?;
        for index in 0..self.keys.len() {
            let name = self.keys[index].0.clone();
            let hmac = self.expect_success(node, &format!("/v1/key/hmac/{name}"))?;
            let first = self.keys[index].1.get_or_insert_with(|| hmac.clone());
            assert_eq!(*first, hmac, "{name} has another value on node{node}");
        }
        Ok(())
    }

    /// Sends a PUT request, and returns the field `hmac` of the response. If the request is rejected, the operator
    /// reads the logs of all nodes.
    fn expect_success(&mut self, node: usize, path: &str) -> Result<Value, SiteError> {
        match self.send(node, "PUT", path, WAIT_TIMEOUT) {
            Some(response) if response.status == 200 && path.contains("/hmac/") => {
                Ok(response.json()["hmac"].clone())
            }
            Some(response) if response.status == 200 => Ok(Value::Null),
            Some(response) if response.status < 500 => {
                let logs: String = self
                    .cluster
                    .nodes
                    .iter()
                    .flat_map(|node| std::fs::read_to_string(node.run.path("server.err")))
                    .collect();
                let reason = response.text();
                Err(SiteError::Failed(format!("{path}: {reason}\n{logs}")))
            }
            Some(response) => Err(self.not_ready(node, &response.text())),
            None => Err(self.not_ready(node, "")),
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().flatten() {
            // Ignore the errors: the server may have exited.
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
        if std::thread::panicking() {
            // A loop repeats the same lines, so its beginning is enough.
            self.transcript.truncate(150);
            eprintln!("{}", self.transcript.join("\n"));
        }
    }
}
