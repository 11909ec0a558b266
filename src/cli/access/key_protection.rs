//! Protects the [default keys](keswick_application_rights::default_keys) of a grant.

use keswick_application_rights::default_keys::of_policy;
use keswick_application_rights::preset::recorded_default_key;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_deployment::grant::variable_files::VariableFiles;
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::key::{KeyDescription, KeyEditRequest};
use keswick_wire::policy::PolicyResponse;

use crate::failure::{Failure, OrFailure as _};
use crate::terminal::output::print_labeled_error;
use crate::unchecked::OrReport as _;

/// Warns that a grant for another kind of client drops the default key, if the `policy` or the
/// `files` have one.
pub(super) fn warn_of_dropped(policy: Option<&PolicyResponse>, files: &VariableFiles) {
    let recorded = policy.and_then(recorded_default_key);
    let implied = policy.and_then(of_policy);
    let in_files = files.default_keys().first().copied();

    if let Some(key) = recorded.or(in_files).or(implied.as_deref()) {
        let warning = format!(
            "this grant drops the object store's default key '{key}', so 'kes key rm' will not \
             warn of it, and a later grant may choose another one. To bring it back, grant with \
             '--preset object-store --default-key {key}'"
        );
        print_labeled_error("WARNING:", &warning);
    }
}

/// Warns that the default key changes from `former` to `new`, and protects `former` against
/// removal. Returns the change, or `None` if the key was protected already or can't be protected.
/// Fails if the server doesn't respond, so that a repeated command can still protect the key.
pub(super) async fn protect_former(
    client: &Client,
    former: &str,
    new: &str,
) -> Result<Option<String>, Failure> {
    // `Ok(true)` means that this call has protected the key, and `Ok(false)` that it was protected
    // before.
    let newly_protected = match client.describe_key_with_versions(former).await {
        Ok(key) if key.deletion_protected => Ok(false),
        Ok(_) => forbid_removal(client, former).await.map(|()| true),
        Err(error) => Err(error),
    };

    let is_changed = matches!(newly_protected, Ok(true));
    let state = match newly_protected {
        Ok(_) => "It is protected against removal".to_owned(),
        Err(error) if error.is_api(404, KEY_NOT_FOUND) => "It does not exist".to_owned(),
        Err(error) if is_permanent(&error) => {
            format!("This command cannot protect it against removal: {error}")
        }
        Err(error) => {
            let context = format!("failed to protect the former default key '{former}': ");
            return Err(error).or_failure(&context);
        }
    };
    let warning = format!(
        "the default key changes from '{former}' to '{new}'. If MinIO has ever run with \
         '{former}', it needs that key and the access to it for good, or it may store new objects \
         unencrypted. {state}"
    );
    print_labeled_error("WARNING:", &warning);

    Ok(is_changed.then(|| format!("protected the former default key {former} against removal")))
}

/// Returns whether `error` would recur if the command were repeated.
fn is_permanent(error: &ClientError) -> bool {
    error
        .status()
        .is_some_and(|status| status < 500 || status == 501)
}

async fn forbid_removal(client: &Client, name: &str) -> Result<(), ClientError> {
    let edit = KeyEditRequest {
        deletion_allowed: Some(false),
        ..KeyEditRequest::default()
    };
    client.edit_key(name, &edit).await
}

/// Protects the existing `key` against removal where the keystore can, and returns what has
/// changed.
///
/// If a node is configured to decrypt without a quorum, this also marks the key as
/// [essential](keswick_state_machine::EssentialMark). Without a quorum, such a node encrypts only
/// with essential keys, and MinIO must encrypt with its default key in order to start.
pub(super) async fn protect(
    client: &Client,
    name: &str,
    key: &KeyDescription,
) -> Result<Vec<String>, Failure> {
    let mut changes = Vec::new();
    if !key.deletion_protected {
        let context = format!("failed to protect the default key {}: ", quote(name));
        match forbid_removal(client, name).await {
            Ok(()) => changes.push(format!("protected the key {name} against removal")),
            // The keystore can't protect keys.
            Err(error) if matches!(error.status(), Some(404 | 501)) => return Ok(changes),
            Err(error) if is_permanent(&error) => {
                print_labeled_error("WARNING:", &format!("{context}{error}"));
                return Ok(changes);
            }
            Err(error) => return Err(error).or_failure(&context),
        }
    }

    let context = format!(
        "the key {} is protected, but may not be essential: ",
        quote(name)
    );
    // The survey has the report of the responding server, and of each member that it has reached.
    let survey = client.survey_any().await;
    let Some(survey) = survey.or_report("whether the default key must be essential") else {
        return Ok(changes);
    };
    let lacks_mark = survey
        .members
        .iter()
        .filter_map(|member| member.report.as_ref())
        .chain([&survey.server])
        .filter_map(|report| report.cluster.as_ref())
        .any(|node| {
            node.decrypts_without_quorum && !node.essential_keys.iter().any(|key| key == name)
        });
    if lacks_mark {
        client.add_essential_key(name).await.or_failure(&context)?;
        changes.push(format!("made the key {name} essential"));
    }
    Ok(changes)
}
