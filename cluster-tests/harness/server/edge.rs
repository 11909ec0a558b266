//! Edge servers, and the central servers that store their keys.

use std::sync::Arc;

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::cluster::Node;
use crate::harness::server::api_settings::TRANSIT_API;
use crate::harness::server::documented::KEYSTORES;
use crate::harness::server::{Server, TestDirectory, recorded_config};

/// Test identity that no policy in the recorded configuration mentions.
pub(crate) const EDGE: &str = "unknown";

/// Returns YAML block `number` of the documentation section "Another KES server".
fn documented_yaml(number: usize) -> &'static str {
    let section = KEYSTORES
        .split("## Another KES server")
        .nth(1)
        .expect("the section");
    let block = section.split("```yaml\n").nth(number).expect("a block");
    block.split("```").next().expect("its end")
}

/// Returns the standard test configuration with the documented policy for the edge server.
pub(crate) fn central_config() -> String {
    let policy = documented_yaml(2).replace("${KES_EDGE_IDENTITY}", &identity(EDGE));
    recorded_config("http.yml").replacen("policy:\n", &policy, 1)
}

/// Returns the standard test configuration with the documented keystore: central servers at `ports`, whose certificates
/// are in `ca`.
pub(crate) fn edge_config(ports: &[u16], ca: &str, api_key: &str) -> String {
    let endpoints: Vec<String> = ports
        .iter()
        .map(|port| format!("https://127.0.0.1:{port}"))
        .collect();
    let store = documented_yaml(1)
        .replace(
            "https://kes.example.org:7373",
            &endpoints.join("\n      - "),
        )
        .replace("${KES_CENTRAL_API_KEY}", api_key)
        .replace("/etc/kes/central-ca.pem", ca);

    let usual = recorded_config("http.yml");
    let (before, _) = usual.split_once("keystore:").expect("a keystore");
    format!("{before}{store}")
}

pub(crate) fn edge_of(central: &Server) -> Server {
    let ca = central.run.path("server.crt");
    let ca = ca.to_str().expect("text");
    let config = edge_config(&[central.port], ca, &api_key(EDGE));
    Server::with_config(&TestDirectory::new(), "edge.yml", &config)
}

pub(crate) fn central() -> Server {
    Server::with_config(&TestDirectory::new(), "central.yml", &central_config())
}

/// Starts the central server again on the same port.
pub(crate) fn restart_central(run: &Arc<TestDirectory>, port: u16) -> Server {
    let args: Vec<String> = ["server", "--config", "central.yml", "--addr"]
        .map(str::to_owned)
        .into_iter()
        .chain([format!("127.0.0.1:{port}")])
        .collect();
    Server::try_start(run, port, &args).expect("a server")
}

pub(crate) fn start_edge_server(central: &Node) -> Server {
    let ca = central.run.path("server.crt").display().to_string();
    let config = edge_config(&[central.port], &ca, &api_key("admin"))
        .replace("keys:\n  - name: predefined-key\n", "");
    Server::with_config(&central.run, "edge.yml", &(config + TRANSIT_API))
}
