//! Tests the commands with keys that an operator has deleted or damaged directly in OpenBao.

use std::process::Command;

use serde_json::{Value, json};

use super::openbao::{create, send_request, set_up, usual_role};
use crate::harness::clients::certs::api_key;
use crate::harness::command::pty::Terminal;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

fn admin_command(run: &TestDirectory, server: &Server, arguments: &[&str]) -> Command {
    let mut command = run.command(arguments);
    command.env("MINIO_KES_SERVER", server.address().to_string());
    command.env("MINIO_KES_API_KEY", api_key("admin"));
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn the_removal_of_a_key_that_can_be_undeleted_needs_a_confirmation() {
    let (run, bao, config) = set_up(&usual_role());
    let server = Server::with_config(&run, "server.yml", &config);
    create(&server, "k").await;
    bao.root_request("DELETE", "kv/data/kes/k", &Value::Null);

    let mut command = admin_command(&run, &server, &["key", "rm", "-k", "k"]);
    let mut terminal = Terminal::spawn(&mut command);
    terminal.type_in("n\n");
    wait_for("the command", WAIT_TIMEOUT, || {
        terminal.child.try_wait().expect("a status")
    });
    let shown = terminal.finish();
    assert!(
        shown.contains("undelete") && shown.contains("did not remove"),
        "{shown}"
    );

    bao.put("kv/undelete/kes/k", &json!({ "versions": [1] }));
    let response = send_request(&server, "PUT", "/v1/key/generate/k").await;
    assert_eq!(response.status, 200, "{}", response.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_long_listing_names_the_keys_that_it_cannot_describe() {
    let (run, bao, config) = set_up(&usual_role());
    let server = Server::with_config(&run, "server.yml", &config);
    create(&server, "deleted").await;
    bao.root_request("DELETE", "kv/data/kes/deleted", &Value::Null);
    let damaged = json!({ "data": { "malformed": "no key" } });
    bao.put("kv/data/kes/malformed", &damaged);

    let mut command = admin_command(&run, &server, &["key", "ls", "-k", "--long"]);
    let output = command.output().expect("an output");

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{errors}");
    assert!(errors.contains(r#"key "deleted" is left out"#), "{errors}");
    assert!(errors.contains(r#"describe key "malformed""#), "{errors}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn an_overview_reads_keys_only_with_all_and_names_a_damaged_one() {
    let (run, bao, config) = set_up(&usual_role());
    let server = Server::with_config(&run, "server.yml", &config);
    create(&server, "sound").await;
    let damaged = json!({ "data": { "malformed": "no key" } });
    bao.put("kv/data/kes/malformed", &damaged);

    let overview = |flags: &[&str]| {
        let mut command = admin_command(&run, &server, &["overview", "-k", "--json"]);
        let output = command.args(flags).output().expect("an output");
        serde_json::from_slice::<Value>(&output.stdout).expect("JSON")
    };

    let limited = overview(&[]);
    // The server has also created its predefined key.
    assert_eq!(limited["keys"]["total"], 3);
    assert_eq!(limited["keys"]["described"], json!([]));
    assert!(limited["not_seen"].to_string().contains("'--all'"));

    let all = overview(&["--all"]);
    assert_eq!(all["keys"]["described"][1]["name"], "sound");
    assert!(all["not_seen"].to_string().contains("malformed"), "{all}");
}
