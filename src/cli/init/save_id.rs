//! `kes cluster save-id`: writes `cluster.id` into configuration files. The ID exists only after
//! the cluster's first start.
//!
//! With this setting, a node that has lost its data can't start as an empty cluster. The arguments
//! are configuration files, or directories that `kes init` has written.

use std::path::{Path, PathBuf};

use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_config::edit::{self, EditError};
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::running_cluster::RunningCluster;
use keswick_deployment::directory::{CONFIG_FILE, DEFAULT_DIRECTORY, inventory, node_directories};

use super::args::{SaveIdArgs, parse_cluster_id};
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::loaded_directory;
use crate::terminal::output::{Output, print_warnings};

/// Runs `kes cluster save-id`. No file is changed unless all of them pass the checks.
pub(crate) async fn run(args: &SaveIdArgs) -> Result<(), Failure> {
    // Without arguments, use `kes-cluster` if it exists, and else the directory whose `admin.env`
    // the user has loaded into the shell.
    let default_directory = PathBuf::from(DEFAULT_DIRECTORY);
    let default_paths = match loaded_directory::find(None)? {
        Some(loaded_path) if !default_directory.exists() => [loaded_path],
        _ => [default_directory],
    };

    let mut paths = Vec::new();
    let arguments = if args.rest.is_empty() {
        &default_paths[..]
    } else {
        &args.rest
    };
    for path in arguments {
        if path.is_dir() {
            paths.extend(
                node_directories(path)?
                    .iter()
                    .map(|node| node.join(CONFIG_FILE)),
            );
        } else {
            paths.push(path.clone());
        }
    }

    let texts: Vec<_> = paths
        .iter()
        .map(|path| files::read_text(path))
        .collect::<Result<_, _>>()?;

    // With `--id`, no cluster is contacted, so the files are not checked against one.
    let (id, cluster) = match &args.id {
        Some(id) => (id.clone(), None),
        None => {
            let client = connect::connect(&args.connection)?.client;
            let status = client
                .cluster_status()
                .await
                .or_failure("failed to get the ID of the cluster: ")?;
            let id = parse_cluster_id(&status.cluster_id).map_err(|_| {
                Failure::Refused(
                    "the server has no cluster yet; wait for it with 'kes cluster status --wait'"
                        .to_owned(),
                )
            })?;
            let cluster = RunningCluster::of_client(&client).await;
            (id, Some(cluster.map_err(Failure::UnknownCluster)?))
        }
    };

    let add_id = |(path, text): (&PathBuf, &SecretString)| {
        with_id(path, text.expose(), &id, cluster.as_ref(), args.force)
    };
    let new_texts: Vec<_> = paths
        .iter()
        .zip(&texts)
        .map(add_id)
        .collect::<Result<_, _>>()?;

    for ((path, old), new) in paths.iter().zip(&texts).zip(&new_texts) {
        if old.expose() != new.expose() {
            files::rewrite(path, new.expose())?;
        }

        let file = path.to_string_lossy();
        if args.json {
            Output::detect().print_fields(&[("file", &file), ("cluster_id", &id)])?;
        } else {
            Output::detect().print(&format!("{file} has cluster.id {id}\n"))?;
        }
    }

    // Update the Ansible inventory of each directory.
    for directory in arguments.iter().filter(|path| path.is_dir()) {
        print_warnings(inventory::update(directory, None));
    }
    Ok(())
}

/// Returns the configuration `text` with `id` as its `cluster.id`. Fails if the file has another
/// ID, unless `force` is set. If the `cluster` is known, the file must belong to it.
fn with_id(
    path: &Path,
    text: &str,
    id: &str,
    cluster: Option<&RunningCluster>,
    force: bool,
) -> Result<SecretString, Failure> {
    let refusal = |problem: String| {
        Failure::Refused(format!(
            "{}: {problem}; nothing was changed",
            path.display()
        ))
    };
    let invalid = |error: EditError| refusal(error.to_string());

    let new_text = edit::set(text, &["cluster"], "id", id).map_err(invalid)?;
    let settings = edit::settings(text, &["cluster"]).map_err(invalid)?;

    let setting = |name: &str| {
        settings
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value)
    };
    let other_id = setting("id").filter(|old| !old.is_empty() && !old.eq_ignore_ascii_case(id));
    if let Some(other_id) = other_id
        && !force
    {
        return Err(refusal(format!(
            "the file has the ID {other_id} instead of {id}, which only '--force' replaces"
        )));
    }

    let listed_members = edit::settings(text, &["cluster", "members"]).map_err(invalid)?;
    let mut addresses = listed_members
        .iter()
        .map(|(_, address)| address)
        .chain(setting("advertise"));
    let Some(cluster) = cluster else {
        return Ok(new_text);
    };

    let members = &cluster.status.members;
    let node = NodeConfig {
        directory: parent_of(path).to_owned(),
        text: SecretString::new(text.to_owned()),
    };
    // An address alone proves nothing, because trial clusters reuse addresses. So the file must
    // also have the ID, the admin or a root key of the cluster, which `is_origin_of` checks.
    let names_a_member =
        addresses.any(|address| members.iter().any(|member| member.address == *address));
    if names_a_member && cluster.is_origin_of(&node) {
        return Ok(new_text);
    }

    let problem = if names_a_member {
        "has neither the admin nor a root key"
    } else {
        "names no member"
    };
    Err(refusal(format!(
        "the file {problem} of the contacted cluster; name the directory of that cluster, or use \
         '--id {id}' if the file belongs to it anyway"
    )))
}
