//! `kes access grant`: a [`plan`], its [`execution`], and its [`report`].
//!
//! The command can be repeated for an existing application. It then changes only what its flags ask
//! for, but always updates the list of servers and the trusted certificates in the files.

mod apis;
mod execution;
mod plan;
mod report;

use std::path::Path;

use keswick_application_rights::admins::identity_of;
use keswick_application_rights::preset::{self, Preset};
use keswick_application_rights::secrets;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_deployment::directory::inventory;
use keswick_deployment::grant::FileOptions;
use keswick_deployment::grant::credentials::Credentials;
use keswick_deployment::grant::trust::Servers;
use keswick_deployment::playbook::services::Application;

use super::args::GrantArgs;
use super::{admins, application, usual_directory};
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::loaded_directory::{self, connect_to_all};
use crate::terminal::output::print_labeled_error;
use crate::unchecked::print_notice;

const COMMAND: &str = "kes access grant";

/// The access that the user has requested for one identity.
struct Grant<'a> {
    args: &'a GrantArgs,
    client: &'a Client,
    /// Name of the application and of its policy.
    name: &'a str,
    identity: &'a str,
    /// Directory of the credentials.
    directory: &'a Path,
    /// Patterns of `--keys`.
    keys: Vec<&'a str>,
    /// Patterns of `--kv`.
    kv: Vec<&'a str>,
    /// Start of all error messages.
    context: String,
}

/// Runs `kes access grant`.
pub(super) async fn run(args: &GrantArgs) -> Result<(), Failure> {
    let name = application(&mut Arguments::new(COMMAND, &args.rest))?;
    let keys = preset::key_patterns(&args.keys).map_err(usage)?;
    let kv = secrets::patterns(&args.kv).map_err(usage)?;

    let directory = &args.out.clone().unwrap_or_else(|| usual_directory(name));
    let credentials = Credentials::read_or_generate(directory, file_options(args))?;
    let has_rights_flags = !keys.is_empty() || !kv.is_empty() || args.preset.is_some();
    let has_client_flags = has_rights_flags || args.default_key.is_some();
    // Without any of these flags, the command can only update existing files, and there are none.
    if credentials.is_new && !has_client_flags && args.out.is_none() {
        return Err(usage(format!(
            "there are no credentials in '{name}-access'; use '--keys' for a new application. For \
             a further API key of an existing one, run: {}",
            command_for_api_key(name, None)
        )));
    }

    let client = &connect_to_all(&args.connection).await?.client;
    let context = format!("failed to give {} access: ", quote(name));
    let admin_identity = identity_of(client, name).await.or_failure(&context)?;
    // A named admin has no policy, and therefore needs none of the steps below.
    if admin_identity.is_some() || args.preset == Some(Preset::Admin) {
        let admin_identity = admin_identity.as_deref();
        return admins::grant(args, client, name, admin_identity, &credentials, directory).await;
    }

    warn_of_expanded_patterns(client, &keys).await;
    if !kv.is_empty() {
        let mounts = client.kv_mounts().await.or_failure(&context)?;
        for mistake in kv
            .iter()
            .filter_map(|pattern| secrets::mistake(pattern, &mounts))
        {
            print_labeled_error("WARNING:", &mistake);
        }
    }

    let identity = credentials.key.identity();
    let grant = Grant {
        args,
        client,
        name,
        identity: identity.as_str(),
        directory,
        keys,
        kv,
        context,
    };
    let mut plan = Box::pin(grant.plan(credentials)).await?;
    let outcome = Box::pin(grant.execute(&mut plan)).await?;
    grant.report(&plan, outcome).await
}

/// Returns the command that gives the existing application `name` a further API key. `preset` is
/// that of its policy, if it is known.
fn command_for_api_key(name: &str, preset: Option<Preset>) -> String {
    let mut command = format!("kes access grant {name} --out {name}-access");
    if preset == Some(Preset::ObjectStore) {
        command += " --preset object-store";
    }

    let cluster = loaded_directory::find(None).ok().flatten();
    if let Some(application) = Application::named(name)
        && cluster.is_some_and(|cluster| inventory::has_group(&cluster, application.group()))
    {
        command = format!("{command} {}", application.file_flags());
    }
    command
}

fn file_options(args: &GrantArgs) -> FileOptions {
    FileOptions {
        sidecar: args.sidecar,
        sidecar_port: args.sidecar_port,
        no_sidecar: args.no_sidecar,
        is_default_key_given: args.default_key.is_some(),
        service_dir: args.service_dir.clone(),
        endpoints: args.endpoints.clone(),
        apis: args.api.clone(),
        notify: print_notice,
    }
}

/// Returns the servers for the application whose files are in `directory`.
pub(super) async fn find_servers(
    client: &Client,
    args: &GrantArgs,
    directory: &Path,
) -> Result<Servers, Failure> {
    let has_server_flag = args.connection.server.is_some();
    Ok(Servers::find(
        client,
        connect::ca_file(),
        has_server_flag,
        directory,
        print_notice,
    )
    .await?)
}

/// Warns of `keys` that name a file but no key. A shell turns an unquoted `app*` into `app-access`.
async fn warn_of_expanded_patterns(client: &Client, keys: &[&str]) {
    for name in keys.iter().filter(|name| Path::new(name).exists()) {
        if client.describe_key_with_versions(name).await.is_err() {
            let warning = format!(
                "'--keys' has '{name}', which is a file here and no known key; if you typed a \
                 pattern with '*', put it in quotes"
            );
            print_labeled_error("WARNING:", &warning);
        }
    }
}

fn usage(message: impl Into<String>) -> Failure {
    Failure::usage(COMMAND, message)
}

/// Returns the `items` as indented lines.
pub(super) fn indented<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    items
        .into_iter()
        .map(|item| format!("    {}\n", escape_for_display(item)))
        .collect()
}
