//! A client of the KV API, for the mount `secret`.

use serde_json::{Value, json};

use super::transit::Client;
use crate::harness::clients::certs::api_key;
use crate::harness::cluster::Node;

/// Stores texts in the field `v` of secrets.
pub(crate) struct KvClient(pub(crate) Client);

impl KvClient {
    pub(crate) fn admin(node: &Node) -> Self {
        Self::with_token(node, &api_key("admin"))
    }

    pub(crate) fn with_token(node: &Node, token: &str) -> Self {
        let token = token.trim().to_owned();
        Self(Client {
            token,
            ..Client::admin(node.port)
        })
    }

    /// Sends a request such as `GET data/a`, and returns its status and the `data` of its response. Asserts that only a 404
    /// looks like absence.
    pub(crate) async fn send(&self, line: &str, body: Value) -> (u16, Value) {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let response = self.0.send(method, &format!("secret/{path}"), &body).await;

        let text = response.text();
        assert!(
            !text.contains("not found") && !text.contains("does not exist"),
            "{line}: {text}"
        );
        let mut json: Value = serde_json::from_str(&text).unwrap_or_default();
        (response.status, json["data"].take())
    }

    /// Sends a request with a body that is valid for every route, and returns the status.
    pub(crate) async fn status(&self, line: &str) -> u16 {
        self.send(line, json!({"data": {}, "versions": [1]}))
            .await
            .0
    }

    /// Writes each of `values` as a new version.
    pub(crate) async fn put(&self, path: &str, values: &[&str]) {
        for value in values {
            let written = self
                .send(&format!("POST data/{path}"), json!({"data": {"v": value}}))
                .await;
            assert_eq!(written.0, 200, "{path}");
        }
    }

    /// Returns the value of a secret, or else the status as text. `path` may have a query.
    pub(crate) async fn get(&self, path: &str) -> String {
        match self.send(&format!("GET data/{path}"), Value::Null).await {
            (200, data) => data["data"]["v"].as_str().expect("a text").to_owned(),
            (status, _) => status.to_string(),
        }
    }

    /// Returns the result of [`Self::get`] for the first `N` versions.
    pub(crate) async fn versions<const N: usize>(&self, path: &str) -> [String; N] {
        let mut all = Vec::new();
        for number in 1..=N {
            all.push(self.get(&format!("{path}?version={number}")).await);
        }
        all.try_into().expect("N results")
    }

    /// Deletes, undeletes or destroys versions.
    pub(crate) async fn change(&self, verb: &str, path: &str, versions: &[u32]) {
        let changed = self
            .send(
                &format!("POST {verb}/{path}"),
                json!({ "versions": versions }),
            )
            .await;
        assert_eq!(changed.0, 204, "{verb} {path}");
    }

    pub(crate) async fn remove(&self, path: &str) {
        assert_eq!(self.status(&format!("DELETE metadata/{path}")).await, 204);
    }
}
