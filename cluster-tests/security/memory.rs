//! Tests that deleted keys leave the memory of a server.

use serde_json::{Value, json};

use crate::harness::clients::certs::decode_base64;
use crate::harness::clients::requests::send_ok;
use crate::harness::http::ClientSettings;
use crate::harness::inspection::memory::count_in_memory;
use crate::harness::server::Server;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to read the memory of a server"]
async fn no_copy_of_a_deleted_key_stays_in_memory() {
    let server = Server::with_recorded_config("http.yml");
    let admin = ClientSettings::named(server.port, "admin");
    let names = (0..20)
        .map(|number| format!("key-{number}"))
        .collect::<Vec<_>>();

    let mut keys = Vec::new();
    for name in &names {
        send_ok(
            &admin,
            "PUT",
            &format!("/v1/key/create/{name}"),
            &Value::Null,
        )
        .await;
        send_ok(
            &admin,
            "PUT",
            &format!("/v1/key/generate/{name}"),
            &json!({}),
        )
        .await;
        // The stored message begins with the key, after two headers of two bytes each.
        keys.push(decode_base64(&server.run.read(&format!("hkeys/{name}")))[4..36].to_vec());
    }
    assert_ne!(
        count_in_memory(server.pid(), &keys),
        0,
        "the search finds no cached key"
    );

    for name in &names {
        send_ok(
            &admin,
            "DELETE",
            &format!("/v1/key/delete/{name}"),
            &Value::Null,
        )
        .await;
    }
    let wait = Wait::up_to(WAIT_TIMEOUT);
    while let left @ 1.. = count_in_memory(server.pid(), &keys) {
        wait.retry(format!("{left} deleted keys are in memory"))
            .await;
    }
}
