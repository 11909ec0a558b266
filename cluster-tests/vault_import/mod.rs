//! Tests keys that are imported from Vault or OpenBao.

mod command;
pub(crate) mod restore;

use serde_json::{Value, json};

use crate::apis::transit::{Client, ENABLED};
use crate::edge::central::edge_config;
use crate::harness::certs::api_key;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::server::Server;

/// Starts a cluster of one node with the transit API and without keys.
pub(crate) async fn start() -> Cluster {
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    cluster.append_config_section(ENABLED);
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster
}

pub(crate) fn start_edge_server(central: &Node) -> Server {
    let ca = central.run.path("server.crt").display().to_string();
    let config = edge_config(&[central.port], &ca, &api_key("admin"))
        .replace("keys:\n  - name: predefined-key\n", "");
    Server::with_config(&central.run, "edge.yml", &(config + ENABLED))
}

/// Posts to a path of the transit engine as the admin. Returns the data of the response, or its status and text.
pub(crate) async fn post(port: u16, path: &str, body: &Value) -> Result<Value, String> {
    let response = Client::admin(port)
        .send("POST", &format!("transit/{path}"), body)
        .await;
    match response.status {
        200 => Ok(response.json()["data"].take()),
        204 => Ok(Value::Null),
        status => Err(format!("{status} {}", response.text())),
    }
}

#[track_caller]
pub(crate) fn assert_fails(result: Result<Value, String>, text: &str) {
    assert!(
        result.as_ref().is_err_and(|error| error.contains(text)),
        "{text}: {result:?}"
    );
}

/// Returns a copy of `object` with another value of `field`.
pub(crate) fn with(object: &Value, field: &str, value: impl serde::Serialize) -> Value {
    let mut changed = object.clone();
    changed[field] = json!(value);
    changed
}
