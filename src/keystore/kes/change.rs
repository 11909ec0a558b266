//! Translates a [`KeyCommand`] to a request for the [central server](crate::kes::KesStore).

use http::Method;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::key_version::KeyVersion;
use keswick_http_client::{Request, RetryPolicy};
use keswick_state_machine::KeyEdit;
use keswick_wire::go_json::to_go_json;
use keswick_wire::key::{
    self, KeyEditRequest, KeyVersionChangeRequest, RestoreOrPurgeRequest, RotationScheduleRequest,
};
use keswick_wire::request;

use super::call::{json, parse_response, path};
use super::error_mapping::{failed, message};
use super::{KesStore, STORE, no_key_material_error};
use crate::StoreError;
use crate::command::{
    Change, ChangeOutcome, Deleted, KeyCommand, KeyOrigin, PurgePrecondition, RestoreMode,
};
use crate::versions::{import_unsupported, unsupported, versions_unsupported};

impl KesStore {
    /// Executes `command` on the central server. That server generates the material for new keys
    /// and versions, and records this server's identity as the creator.
    pub(super) async fn execute(&self, command: &KeyCommand) -> Result<ChangeOutcome, StoreError> {
        let name = command.name().as_str();
        let version_body = |version| to_go_json(&KeyVersionChangeRequest { version });

        match &command.change {
            Change::Create(_, KeyOrigin::Generated | KeyOrigin::Predefined) => {
                self.send_create(name).await
            }
            Change::Create(value, KeyOrigin::Imported) => self.send_import(name, value).await,
            Change::Rotate(_) => self.send_rotate(name).await,
            Change::Delete => self.remove(command.name()).await,
            Change::Schedule(every_hours) => self.send_schedule(name, *every_hours).await,
            Change::Edit(edit) => {
                // The central server has a route for the schedule and one for the attributes, so
                // the edit may take two requests. If only the first succeeds, the client can safely
                // repeat the whole edit.
                if let Some(every_hours) = edit.rotate_every {
                    self.send_schedule(name, every_hours).await?;
                }
                let body = to_go_json(&edit_request(edit.clone()));
                self.send_change("edit", name, body).await
            }
            Change::Disable(version) => {
                self.send_change("disable", name, version_body(*version))
                    .await
            }
            Change::Enable(version) => {
                self.send_change("enable", name, version_body(*version))
                    .await
            }
            Change::Remove(version) => {
                self.send_change("remove", name, version_body(Some(*version)))
                    .await
            }
            Change::Restore(deleted, mode) => {
                let body = to_go_json(&restore_request(*deleted, mode));
                self.send_change("restore", name, body).await
            }
            Change::Purge(deleted, precondition) => {
                // A purge has the same body as a restore. `OriginalName` sets none of the fields
                // that only a restore uses.
                let mut request = restore_request(*deleted, &RestoreMode::OriginalName);
                request.skip_member_check = *precondition == PurgePrecondition::Skipped;
                self.send_change("purge", name, to_go_json(&request)).await
            }

            Change::Create(_, KeyOrigin::Copied) => {
                Err(no_key_material_error("does not import stored keys"))
            }
            Change::CreateSigning { .. } => Err(crate::signing::creation_unsupported(STORE)),
            Change::Import(..) => Err(import_unsupported(STORE)),
            // The central server doesn't report whether a deleted key would remain restorable.
            Change::DeleteRestorably => Err(versions_unsupported(STORE)),
            Change::CreateWith(..) | Change::Alias(..) => {
                let reason = "an edge server cannot change aliases, or set attributes while it \
                              creates a key; send the request to the central server";
                Err(unsupported(STORE, reason))
            }
        }
    }

    async fn send_create(&self, name: &str) -> Result<ChangeOutcome, StoreError> {
        // This request is not retried after a lost response: if the retry found the key, this
        // server couldn't tell whether its own first attempt had created it.
        let request = Request::new(Method::POST, path("create", name));
        self.send_expecting_ok(request, "create a key").await?;
        Ok(ChangeOutcome::default())
    }

    /// Sends the secret key in the encoded key version `value` to the central server.
    async fn send_import(
        &self,
        name: &str,
        value: &SecretBytes,
    ) -> Result<ChangeOutcome, StoreError> {
        let key = KeyVersion::decode(value.expose())
            .map_err(|error| failed(error.to_string()))?
            .key;
        let body = request::import(&**key.bytes(), key.cipher().as_str());

        let request = json(Method::POST, "import", name, body)?;
        self.send_expecting_ok(request, "import a key").await?;
        Ok(ChangeOutcome::default())
    }

    async fn send_rotate(&self, name: &str) -> Result<ChangeOutcome, StoreError> {
        let request = Request::new(Method::POST, path("rotate", name));
        let response = self.send_if_supported(request, "rotate a key").await?;
        Ok(ChangeOutcome {
            version: parse_response(&response, key::parse_key_rotation)?.version,
            ..ChangeOutcome::default()
        })
    }

    async fn send_schedule(
        &self,
        name: &str,
        every_hours: u32,
    ) -> Result<ChangeOutcome, StoreError> {
        let body = to_go_json(&RotationScheduleRequest { every_hours });
        self.send_change("schedule", name, body).await
    }

    /// Sends the JSON `body` to the route of `operation` for the key `name`.
    async fn send_change(
        &self,
        operation: &str,
        name: &str,
        body: Vec<u8>,
    ) -> Result<ChangeOutcome, StoreError> {
        // Don't retry after a lost response: the retry would find nothing to purge or restore. A
        // purge can be slow, because it waits until the key material is erased from every disk in
        // the central cluster.
        let request = json(Method::PUT, operation, name, body)?
            .retry_policy(RetryPolicy::IfNoEffect)
            .with_long_timeout();
        let response = self.send_if_supported(request, "change a key").await?;

        // Only the response to a purge has a body. For other operations, parsing fails and the list
        // of nodes stays empty.
        let purge = key::parse_key_purge(&response.body).unwrap_or_default();
        Ok(ChangeOutcome {
            unwiped_nodes: purge.pending,
            ..ChangeOutcome::default()
        })
    }

    /// Deletes the key `name` on the central server.
    async fn remove(&self, name: KeyName<'_>) -> Result<ChangeOutcome, StoreError> {
        let request = Request::new(Method::DELETE, path("delete", name.as_str()));
        let response = self.send(&request).await?;
        match response.status {
            200 => Ok(ChangeOutcome {
                warning: key::KeyDeletionResponse::warning_in(&response.body),
                ..ChangeOutcome::default()
            }),
            // The state of the key doesn't allow the deletion. The client gets the reason.
            409 => Err(StoreError::Refused(message(&response))),
            _ => match self.store_error("delete a key", &response) {
                // An earlier attempt of this request deleted the key.
                StoreError::NotFound if response.may_have_been_done => Ok(ChangeOutcome::default()),
                error => Err(error),
            },
        }
    }
}

fn edit_request(edit: KeyEdit) -> KeyEditRequest {
    KeyEditRequest {
        description: edit.description,
        tags: edit.tags,
        remove_tags: edit.removed_tags,
        deletion_allowed: edit.is_protected.map(|is_protected| !is_protected),
    }
}

fn restore_request(deleted: Deleted, mode: &RestoreMode) -> RestoreOrPurgeRequest {
    let mut request = RestoreOrPurgeRequest::default();
    match deleted {
        Deleted::Version(version) => request.version = Some(version),
        Deleted::AddedVersion(id, version) => {
            request.id = Some(format!("{id:032x}"));
            request.version = Some(version);
        }
        Deleted::Key(id) => request.id = Some(format!("{id:032x}")),
    }

    match mode {
        // The request has no field for `Disabled`, so the key gets its former state back.
        RestoreMode::OriginalName | RestoreMode::Disabled => {}
        RestoreMode::As(to) => request.to = Some(to.clone()),
        RestoreMode::AddToKey { gives_hmac } => {
            request.add = true;
            request.hmac = *gives_hmac;
        }
    }

    request
}
