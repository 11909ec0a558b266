//! Sends changes and uses of keys to a node through the KES, Vault transit or AWS KMS API.

use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::{decode_base64, encode_base64};
use crate::harness::clients::keys::version_of;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::models::key_group::KeyGroup;
use crate::harness::models::key_model::{RestoreMode, SettingChange, Step, VersionChange};
use crate::harness::workload::access::Endpoints as _;
use crate::harness::workload::http_access::NodeHttpConnections;

/// Request timeout. A change waits several seconds for members that don't respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The text that is encrypted and authenticated, in base64.
const TEXT: &str = "a2Vz";

/// Length of the header that precedes the key name in a ciphertext of the AWS KMS API.
const AWS_HEADER_BYTES: usize = 9;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Api {
    Kes,
    Transit,
    Aws,
}

impl Api {
    pub(super) const ALL: [Self; 3] = [Self::Kes, Self::Transit, Self::Aws];
}

/// A definite response: the result, or the status and text of a rejection.
pub(super) type Definite<T> = Result<T, String>;

/// The admin's connections to the nodes. Its methods return `None` if there is no definite response.
pub(super) struct KeyClient {
    connections: NodeHttpConnections,
    aws: AwsClient,
}

impl KeyClient {
    pub(super) fn new(endpoints: &Vec<ClientSettings>, aws: AwsClient) -> Self {
        let connections = endpoints.open();
        Self { connections, aws }
    }

    /// Sends `step` through `api`, or through the KES API if `api` has no such operation.
    pub(super) async fn change(
        &mut self,
        node: usize,
        api: Api,
        group: &KeyGroup,
        step: Step,
    ) -> Option<Definite<Value>> {
        let name = group.name(step.changed_name().expect("a change of a key"));
        let request = match api {
            // Only the KES API rejects every invalid change. Vault transit accepts the creation of an existing key.
            _ if !group.is_valid(step) => None,
            Api::Kes => None,
            Api::Transit => transit_change(&name, step),
            Api::Aws => self.aws_change(&name, step),
        };
        let request = request.unwrap_or_else(|| kes_change(group, &name, step));
        self.send(node, &request).await
    }

    /// Rotates a key without a model, and ignores the result.
    pub(super) async fn rotate(&mut self, node: usize, name: &str) {
        self.send(node, &transit(&format!("keys/{name}/rotate"), &json!({})))
            .await;
    }

    /// Returns the IDs of the restorable keys called `name`, newest first.
    pub(super) async fn removed_keys(&mut self, node: usize, name: &str) -> Option<Vec<u128>> {
        let request = Request::new("GET", &format!("/v1/key/deleted/{name}"));
        let listing = self.send(node, &request).await?.expect("a listing");
        let restorable = listing["keys"]
            .as_array()
            .expect("keys")
            .iter()
            .filter(|key| key["purge_in_hours"].is_number());
        let id = |key: &Value| u128::from_str_radix(text_of(&key["id"]), 16).expect("an ID");
        Some(restorable.map(id).collect())
    }

    /// Encrypts the fixed text, and returns the ciphertext in the format of the KES API.
    pub(super) async fn encrypt(
        &mut self,
        node: usize,
        api: Api,
        name: &str,
    ) -> Option<Definite<Vec<u8>>> {
        let body = json!({ "plaintext": TEXT });
        let request = match api {
            Api::Kes => kes("encrypt", name, &body),
            Api::Transit => transit(&format!("encrypt/{name}"), &body),
            Api::Aws => self
                .aws
                .request("Encrypt", &json!({"KeyId": name, "Plaintext": TEXT})),
        };

        Some(self.send(node, &request).await?.map(|body| match api {
            Api::Kes => decode_base64(text_of(&body["ciphertext"])),
            Api::Transit => {
                let text = text_of(&body["data"]["ciphertext"]);
                decode_base64(text.rsplit_once(':').expect("a prefix").1)
            }
            Api::Aws => {
                let mut blob = decode_base64(text_of(&body["CiphertextBlob"]));
                blob.split_off(AWS_HEADER_BYTES + name.len())
            }
        }))
    }

    /// Decrypts a ciphertext that [`Self::encrypt`] has returned. Panics if the result is not the fixed text.
    pub(super) async fn decrypt(
        &mut self,
        node: usize,
        api: Api,
        name: &str,
        ciphertext: &[u8],
    ) -> Option<Definite<()>> {
        let text = encode_base64(ciphertext);
        let (request, field) = match api {
            Api::Kes => (
                kes("decrypt", name, &json!({ "ciphertext": text })),
                "/plaintext",
            ),
            Api::Transit => {
                let text = format!("vault:v{}:{text}", version_of(ciphertext));
                let request = transit(&format!("decrypt/{name}"), &json!({ "ciphertext": text }));
                (request, "/data/plaintext")
            }
            Api::Aws => {
                let body = json!({"KeyId": name, "CiphertextBlob": text});
                (self.aws.request("Decrypt", &body), "/Plaintext")
            }
        };

        let response = self.send(node, &request).await?;
        Some(response.map(|body| assert_eq!(body.pointer(field), Some(&json!(TEXT)), "{body}")))
    }

    /// Computes the HMAC of the fixed text.
    pub(super) async fn hmac(&mut self, node: usize, name: &str) -> Option<Definite<Vec<u8>>> {
        let request = kes("hmac", name, &json!({ "message": TEXT }));
        let response = self.send(node, &request).await?;
        Some(response.map(|body| decode_base64(text_of(&body["hmac"]))))
    }

    async fn send(&mut self, node: usize, request: &Request) -> Option<Definite<Value>> {
        let response = self
            .connections
            .exchange(node, request, REQUEST_TIMEOUT)
            .await?;
        match response.status {
            200 | 204 => Some(Ok(response.json())),
            400..500 => Some(Err(format!("{} {}", response.status, response.text()))),
            503 => None,
            status => panic!("{request:?} at node {node}: {status} {}", response.text()),
        }
    }

    fn aws_change(&self, name: &str, step: Step) -> Option<Request> {
        let operation = match step {
            Step::Delete(_) => "ScheduleKeyDeletion",
            Step::Rotate(_) => "RotateKeyOnDemand",
            Step::Setting(_, SettingChange::Disable) => "DisableKey",
            Step::Setting(_, SettingChange::Enable) => "EnableKey",
            Step::Setting(_, SettingChange::RotateEvery(0)) => "DisableKeyRotation",
            Step::Setting(_, SettingChange::RotateEvery(_)) => "EnableKeyRotation",
            Step::Restore(_, _, RestoreMode::Disabled) => "CancelKeyDeletion",
            _ => return None,
        };
        Some(self.aws.request(operation, &json!({ "KeyId": name })))
    }
}

fn kes_change(group: &KeyGroup, name: &str, step: Step) -> Request {
    // No key has the ID 0.
    let id = format!("{:032x}", group.id_for(step).unwrap_or_default());
    let (operation, body) = match step {
        Step::Create(_) => return Request::new("PUT", &format!("/v1/key/create/{name}")),
        Step::Delete(_) => return Request::new("DELETE", &format!("/v1/key/delete/{name}")),
        Step::Rotate(_) => return Request::new("PUT", &format!("/v1/key/rotate/{name}")),
        Step::Version(_, version, change) => {
            let operation = match change {
                VersionChange::Disable => "disable",
                VersionChange::Enable => "enable",
                VersionChange::Remove => "remove",
                VersionChange::Restore => "restore",
            };
            (operation, json!({ "version": version }))
        }
        Step::Setting(_, SettingChange::Disable) => ("disable", json!({})),
        Step::Setting(_, SettingChange::Enable) => ("enable", json!({})),
        Step::Setting(_, SettingChange::RotateEvery(hours)) => {
            ("schedule", json!({ "every_hours": hours }))
        }
        Step::PurgeVersion(_, version) => ("purge", json!({ "version": version })),
        Step::Restore(_, _, RestoreMode::OriginalName) => ("restore", json!({ "id": id })),
        Step::Restore(_, _, RestoreMode::As(to)) => {
            ("restore", json!({"id": id, "as": group.name(to)}))
        }
        Step::Restore(_, _, RestoreMode::AddToKey { gives_hmac }) => (
            "restore",
            json!({"id": id, "add": true, "hmac": gives_hmac}),
        ),
        Step::AddAgain(..) => ("restore", json!({"id": id, "add": true, "hmac": true})),
        Step::Purge(..) => ("purge", json!({ "id": id })),
        _ => panic!("{step:?} is not a change of a key"),
    };
    kes(operation, name, &body)
}

fn transit_change(name: &str, step: Step) -> Option<Request> {
    Some(match step {
        Step::Create(_) => transit(&format!("keys/{name}"), &json!({"deletion_allowed": true})),
        Step::Delete(_) => Request::new("DELETE", &format!("/v1/transit/keys/{name}")),
        Step::Rotate(_) => transit(&format!("keys/{name}/rotate"), &json!({})),
        Step::Setting(_, SettingChange::RotateEvery(hours)) => {
            let body = json!({ "auto_rotate_period": format!("{hours}h") });
            transit(&format!("keys/{name}/config"), &body)
        }
        _ => return None,
    })
}

fn kes(operation: &str, name: &str, body: &Value) -> Request {
    Request::new("PUT", &format!("/v1/key/{operation}/{name}")).body(body.to_string())
}

fn transit(path: &str, body: &Value) -> Request {
    Request::new("POST", &format!("/v1/transit/{path}")).body(body.to_string())
}

fn text_of(value: &Value) -> &str {
    value
        .as_str()
        .unwrap_or_else(|| panic!("not a text: {value}"))
}
