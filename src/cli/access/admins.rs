//! Grants and revokes the access of [named admins](keswick_application_rights::admins).

use std::path::Path;

use keswick_application_rights::admins::{Grants, note_on_remaining_grants};
use keswick_application_rights::preset::Preset;
use keswick_base::os::files;
use keswick_base::os::support::require_unix;
use keswick_base::secret::SecretString;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_client::rights::existing_policy;
use keswick_client::{Client, ClientError};
use keswick_deployment::directory::{ADMIN_ENVIRONMENT, ADMIN_KEY_FILE};
use keswick_deployment::environment_file::with_optional_key;
use keswick_deployment::grant::client_kind::ClientKind;
use keswick_deployment::grant::credentials::{ClientSettings, Credentials, Written};
use keswick_deployment::grant::other_apis::ApiSettings;
use serde_json::json;

use super::args::GrantArgs;
use super::grant::{find_servers, indented};
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::loaded_directory;
use crate::terminal::output::{Output, print_labeled_error, print_note};
use crate::unchecked::OrReport as _;
use crate::unconfirmed;

/// Updates an `admin.env` of an older release, so that it also works for named admins, who lack the
/// key file of the configured admin.
///
/// The update is optional, so it is skipped if the cluster's directory or the file can't be read,
/// or if this system is not Unix.
fn update_admin_environment() {
    let Ok(Some(cluster)) = loaded_directory::find(None) else {
        return;
    };
    if require_unix(loaded_directory::WRITE_FEATURE).is_err() {
        return;
    }

    let path = cluster.join(ADMIN_ENVIRONMENT);
    let Ok(old) = files::read_text(&path) else {
        return;
    };

    let new = SecretString::new(with_optional_key(old.expose(), ADMIN_KEY_FILE));
    if new.expose() != old.expose()
        && let Err(error) = files::rewrite(&path, new.expose())
    {
        print_note(&format!(
            "{ADMIN_ENVIRONMENT} works only with {ADMIN_KEY_FILE}: {error}"
        ));
    }
}

/// Makes the API key in `directory` that of the admin `name`, or updates the files of that admin.
/// `existing` is the admin's current identity, or `None` if there is no such admin yet.
pub(super) async fn grant(
    args: &GrantArgs,
    client: &Client,
    name: &str,
    existing: Option<&str>,
    credentials: &Credentials,
    directory: &Path,
) -> Result<(), Failure> {
    let identity = credentials.key.identity();
    let context = format!("failed to make {} an admin: ", quote(name));
    let refuse = |problem: &str| Err(Failure::Refused(format!("{context}{problem}")));

    let is_restricted = !args.keys.is_empty()
        || !args.kv.is_empty()
        || args.preset.is_some_and(|preset| preset != Preset::Admin);
    let is_for_object_store = args.protect || args.default_key.is_some();
    if is_restricted || is_for_object_store || credentials.sidecar.is_some() {
        let message = "an admin has all keys, and no other preset or sidecar; to restrict an \
                       admin, run 'kes access revoke' first";
        return Err(Failure::usage("kes access grant", message));
    }

    if !credentials.apis.is_empty() {
        return Err(Failure::usage(
            "kes access grant",
            "'--api' is for applications, not for admins",
        ));
    }

    let servers = find_servers(client, args, directory).await?;
    match existing {
        // The admin has this API key already, so only the files need an update.
        Some(existing) if existing == identity.as_str() => {}
        Some(_) => return refuse("this admin has another API key; run 'kes access revoke' first"),
        // The directory has an API key from before, which may have been revoked on purpose.
        None if !credentials.is_new && !args.reuse => {
            return refuse(&format!(
                "the API key in '{}' was revoked, or has another purpose. For a new API key, \
                 delete the directory. After a restore, use '--reuse'",
                directory.display()
            ));
        }
        None => match client.add_admin(name, identity.as_str()).await {
            Err(ClientError::NotClustered) => {
                return refuse("this needs a cluster of release 0.7.0 or newer");
            }
            Err(ClientError::Api { status: 403, .. }) => {
                return refuse("only the configured admin ('admin.identity') adds admins");
            }
            result => result.or_failure(&context)?,
        },
    }
    let settings = ClientSettings {
        kind: ClientKind::Application,
        default_key: None,
        auto_encrypts: false,
        apis: &ApiSettings::default(),
    };
    let Written {
        changes,
        load_commands,
        ..
    } = credentials.write(name, settings, &servers)?;
    update_admin_environment();

    let directory_text = directory.to_string_lossy();
    if args.json {
        let report = json!({
            "admin": name,
            "identity": identity.as_str(),
            "directory": directory_text,
            "granted": true,
            "changes": changes,
        });
        return Output::detect().print_json(&report, true);
    }

    Output::detect().print(&format!(
        "Identity {identity} is the admin {}.\n{}Only that person should keep these credentials. \
         Load them with:\n\n{}",
        quote(name),
        changes
            .iter()
            .map(|change| format!("    {change}\n"))
            .collect::<String>(),
        indented(&load_commands)
    ))
}

/// Revokes the admin `name`, and lists the grants that outlive this admin.
pub(super) async fn revoke(
    client: &Client,
    name: &str,
    identity: &str,
    json: bool,
) -> Result<(), Failure> {
    let context = format!("failed to end the access of admin {}: ", quote(name));
    // A policy may have the same name as the admin. This command leaves it in place, and warns of
    // it below.
    let has_policy = existing_policy(client, name)
        .await
        .or_report("whether a policy has the same name")
        .is_some_and(|policy| policy.is_some());

    // List the admin's grants after the revocation, when no more can be added. Admins who revoke
    // themselves lose the right to list anything, so their grants must be listed before.
    let is_self_revocation =
        connect::used_identity().is_some_and(|current| current.as_str() == identity);
    let grants_before_revocation = if is_self_revocation {
        Some(
            Grants::made_by(identity, client)
                .await
                .or_failure(&context)?,
        )
    } else {
        None
    };

    client
        .delete_identity(identity)
        .await
        .or_failure(&context)?;
    // Warn of cluster members that have not confirmed the revocation yet.
    let unconfirmed = unconfirmed::warn_of_members(client).await;

    let grants = match grants_before_revocation {
        Some(grants) => grants,
        None => Grants::made_by(identity, client)
            .await
            .or_failure(&format!(
                "the admin was revoked, but what the identity {identity} has granted is unknown: "
            ))?,
    };

    print_note(&note_on_remaining_grants(name));
    if has_policy {
        let warning = format!(
            "the policy {} and its identities stay; to remove them, repeat this command",
            quote(name)
        );
        print_labeled_error("WARNING:", &warning);
    }

    if json {
        let report = json!({
            "admin": name,
            "identity": identity,
            "existed": true,
            "created": grants,
            "unconfirmed": unconfirmed.names,
        });
        Output::detect().print_json(&report, true)?;
        return unconfirmed.result();
    }

    let policies = grants.policies.iter().map(|name| format!("policy {name}"));
    let identities = grants.identities.iter().map(|assignment| {
        format!(
            "identity {} with policy {}",
            assignment.identity, assignment.description.policy
        )
    });
    let lines = policies
        .chain(identities)
        .map(|line| format!("    {}\n", escape_for_display(&line)))
        .collect::<String>();

    let mut text = format!("Ended the access of admin {}\n", quote(name));
    if !lines.is_empty() {
        text += &format!(
            "These grants of the admin stay valid. Review the policies, and replace the API keys, \
             which the admin may know:\n\n{lines}"
        );
    }
    Output::detect().print(&text)?;
    unconfirmed.result()
}
