//! Runs a real Prometheus server. `KES_TEST_PROMETHEUS` is the path of its binary.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use serde_json::Value;

use crate::harness::machine::prerequisite::required_path;
use crate::harness::server::{TestDirectory, free_port};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// A Prometheus server with its files in the directory of a `TestDirectory`. Killed when dropped.
pub(crate) struct Prometheus {
    child: Child,
    port: u16,
    run: Arc<TestDirectory>,
}

impl Prometheus {
    /// Starts a server with the `prometheus.yml` of `run`.
    pub(crate) fn start(run: &Arc<TestDirectory>) -> Self {
        let port = free_port();
        let child = Command::new(required_path("KES_TEST_PROMETHEUS"))
            .current_dir(run.dir())
            .arg("--config.file=prometheus.yml")
            .arg("--storage.tsdb.path=prometheus")
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdout(Stdio::null())
            .stderr(File::create(run.path("prometheus.err")).expect("stderr"))
            .spawn()
            .expect("start prometheus");
        let started = Self {
            child,
            port,
            run: Arc::clone(run),
        };
        wait_for("Prometheus to answer", WAIT_TIMEOUT, || {
            started
                .http_get("/-/ready")
                .filter(|(status, _)| *status == 200)
        });
        started
    }

    /// Runs an instant query and returns the resulting series.
    pub(crate) fn query(&self, expression: &str) -> Vec<Value> {
        let answer = self.get(&format!(
            "/api/v1/query?query={}",
            percent_encode(expression)
        ));
        assert_eq!(answer["status"], "success", "{expression}: {answer}");
        answer["data"]["result"].as_array().expect("series").clone()
    }

    /// Returns the names of all rules.
    pub(crate) fn rules(&self) -> BTreeSet<String> {
        let answer = self.get("/api/v1/rules");
        let groups = answer["data"]["groups"].as_array().expect("groups");
        groups
            .iter()
            .flat_map(|group| group["rules"].as_array().expect("rules"))
            .map(|rule| rule["name"].as_str().expect("a name").to_owned())
            .collect()
    }

    /// Returns the names of the firing alerts.
    pub(crate) fn firing_alerts(&self) -> BTreeSet<String> {
        let answer = self.get("/api/v1/alerts");
        let firing = answer["data"]["alerts"]
            .as_array()
            .expect("alerts")
            .iter()
            .filter(|alert| alert["state"] == "firing");
        let name = |alert: &Value| {
            alert["labels"]["alertname"]
                .as_str()
                .expect("a name")
                .to_owned()
        };
        firing.map(name).collect()
    }

    fn get(&self, path: &str) -> Value {
        let (_, body) = self.http_get(path).expect("an answer");
        serde_json::from_str(&body).unwrap_or_else(|error| panic!("{error}: {body}"))
    }

    fn http_get(&self, path: &str) -> Option<(u16, String)> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let mut stream = TcpStream::connect_timeout(&address, WAIT_TIMEOUT).ok()?;
        stream
            .set_read_timeout(Some(WAIT_TIMEOUT))
            .expect("time-out");
        let request = format!("GET {path} HTTP/1.0\r\nHost: prometheus\r\n\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- prometheus: {}", self.run.read("prometheus.err"));
        }
    }
}

fn percent_encode(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => char::from(byte).to_string(),
        other => format!("%{other:02X}"),
    };
    text.bytes().map(escape).collect()
}
