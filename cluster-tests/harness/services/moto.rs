//! Runs moto, an emulator of AWS Secrets Manager and KMS. `KES_TEST_MOTO` is the path of its binary.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::machine::prerequisite::required_path;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// A moto server, which keeps everything in memory. Killed when dropped.
pub(crate) struct Moto {
    child: Child,
    port: u16,
}

impl Moto {
    /// Starts a new server.
    pub(crate) fn start() -> Self {
        let program = required_path("KES_TEST_MOTO");
        let port = free_port();
        let child = Command::new(&program)
            .args(["-H", "127.0.0.1", "-p", &port.to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("{program}: {error}"));
        let moto = Self { child, port };
        wait_for("moto to answer", WAIT_TIMEOUT, || {
            moto.exchange("GET", "/moto-api/", "", "")
        });
        // Warm up: moto loads each service on its first request, which is slow on a busy machine. It treats `GET /`,
        // the keystore's health check, as a request to S3.
        moto.exchange("GET", "/", "", "").expect("a response");
        moto.call_secrets_manager("ListSecrets", &json!({}));
        moto
    }

    /// Returns the server's base URL.
    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Sends a signal to the process.
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("signal");
    }

    /// Calls a Secrets Manager operation directly, bypassing KES. Panics unless it succeeds.
    pub(crate) fn call_secrets_manager(&self, operation: &str, body: &Value) -> Value {
        let headers = format!(
            "X-Amz-Target: secretsmanager.{operation}\r\n\
             Content-Type: application/x-amz-json-1.1\r\n\
             Authorization: AWS4-HMAC-SHA256 \
             Credential=AKID/20260101/eu-central-1/secretsmanager/aws4_request\r\n"
        );
        let (status, text) = self
            .exchange("POST", "/", &headers, &body.to_string())
            .expect("an answer of moto");
        assert_eq!(status, 200, "{operation}: {text}");
        serde_json::from_str(&text).expect("JSON")
    }

    /// Creates a symmetric KMS key and returns its ID.
    pub(crate) fn create_kms_key(&self) -> String {
        let headers = "X-Amz-Target: TrentService.CreateKey\r\n\
                       Content-Type: application/x-amz-json-1.1\r\n\
                       Authorization: AWS4-HMAC-SHA256 \
                       Credential=AKID/20260101/eu-central-1/kms/aws4_request\r\n";
        let (status, text) = self
            .exchange("POST", "/", headers, "{}")
            .expect("an answer of moto");
        assert_eq!(status, 200, "{text}");
        let answer: Value = serde_json::from_str(&text).expect("JSON");
        answer["KeyMetadata"]["KeyId"]
            .as_str()
            .expect("an id")
            .to_owned()
    }

    /// Sends a request and returns the status and body, or `None` if there is no response.
    fn exchange(
        &self,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> Option<(u16, String)> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5)).ok()?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\n\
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

impl Drop for Moto {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
