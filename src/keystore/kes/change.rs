//! Translates a [`KeyCommand`] to a request for the central server.

use http::Method;
use keswick_base::name::KeyName;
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
        let mut outcome = ChangeOutcome::default();

        let (operation, body) = match command.change {
            // Don't retry a create after a lost response: this server couldn't tell whether its own
            // first attempt created the key.
            Change::Create(_, KeyOrigin::Generated | KeyOrigin::Predefined) => {
                let request = Request::new(Method::POST, path("create", name));
                return self
                    .send_expecting_ok(request, "create a key")
                    .await
                    .map(|_| outcome);
            }
            Change::Create(ref value, KeyOrigin::Imported) => {
                let key = KeyVersion::decode(value.expose())
                    .map_err(|error| failed(error.to_string()))?
                    .key;
                let body = request::import(&**key.bytes(), key.cipher().as_str());
                let request = json(Method::POST, "import", name, body)?;
                return self
                    .send_expecting_ok(request, "import a key")
                    .await
                    .map(|_| outcome);
            }
            Change::Create(_, KeyOrigin::Copied) => {
                return Err(no_key_material_error("does not import stored keys"));
            }
            Change::CreateSigning { .. } => {
                return Err(crate::signing::creation_unsupported(STORE));
            }
            Change::Import(..) => return Err(import_unsupported(STORE)),
            Change::Rotate(_) => {
                let request = Request::new(Method::POST, path("rotate", name));
                let response = self.send_if_supported(request, "rotate a key").await?;
                outcome.version = parse_response(&response, key::parse_key_rotation)?.version;
                return Ok(outcome);
            }
            Change::Delete => return self.remove(command.name()).await,
            // The central server doesn't report whether a deleted key would remain restorable.
            Change::DeleteRestorably => return Err(versions_unsupported(STORE)),
            Change::Schedule(every_hours) => (
                "schedule",
                to_go_json(&RotationScheduleRequest { every_hours }),
            ),
            Change::CreateWith(..) | Change::Alias(..) => {
                let reason = "an edge server cannot change aliases, or set attributes while it \
                              creates a key; send the request to the central server";
                return Err(unsupported(STORE, reason));
            }
            Change::Edit(ref edit) => {
                // The central server has a route for the schedule and one for the attributes. Both
                // changes can be repeated.
                if let Some(hours) = edit.rotate_every {
                    Box::pin(
                        self.execute(&KeyCommand::new(command.name(), Change::Schedule(hours))),
                    )
                    .await?;
                }
                ("edit", to_go_json(&edit_request(edit.clone())))
            }
            Change::Disable(version) => ("disable", version_body(version)),
            Change::Enable(version) => ("enable", version_body(version)),
            Change::Remove(version) => ("remove", version_body(Some(version))),
            Change::Restore(deleted, ref mode) => {
                ("restore", to_go_json(&restore_request(deleted, mode)))
            }
            Change::Purge(deleted, precondition) => {
                let mut request = restore_request(deleted, &RestoreMode::OriginalName);
                request.skip_member_check = precondition == PurgePrecondition::Skipped;
                ("purge", to_go_json(&request))
            }
        };

        // Don't retry after a lost response: the retry would find nothing to purge or restore. A
        // purge can be slow, because it waits until the key material is erased from every disk in
        // the central cluster.
        let request = json(Method::PUT, operation, name, body)?
            .retry_policy(RetryPolicy::IfNoEffect)
            .with_long_timeout();
        let response = self.send_if_supported(request, "change a key").await?;

        // Only the response to a purge has a body.
        outcome.unwiped_nodes = key::parse_key_purge(&response.body)
            .unwrap_or_default()
            .pending;
        Ok(outcome)
    }

    async fn remove(&self, name: KeyName<'_>) -> Result<ChangeOutcome, StoreError> {
        let request = Request::new(Method::DELETE, path("delete", name.as_str()));
        let response = self.send(&request).await?;
        match response.status {
            200 => Ok(ChangeOutcome {
                warning: key::KeyDeletionResponse::warning_in(&response.body),
                ..ChangeOutcome::default()
            }),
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
        RestoreMode::OriginalName | RestoreMode::Disabled => {}
        RestoreMode::As(to) => request.to = Some(to.clone()),
        RestoreMode::AddToKey { gives_hmac } => {
            request.add = true;
            request.hmac = *gives_hmac;
        }
    }

    request
}
