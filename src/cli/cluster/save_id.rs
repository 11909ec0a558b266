//! `kes cluster save-id`: writes `cluster.id` into configuration files.

use std::path::PathBuf;

use keswick_deployment::directory::DEFAULT_DIRECTORY;
use keswick_deployment::directory::running_cluster::RunningCluster;
use keswick_deployment::save_id::ConfigFiles;

use super::args::{SaveIdArgs, parse_cluster_id};
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{Output, print_warnings};
use crate::{connect, loaded_directory};

/// Runs `kes cluster save-id`.
pub(super) async fn run(args: &SaveIdArgs) -> Result<(), Failure> {
    // Without arguments, use `kes-cluster` if it exists, and else the directory whose `admin.env`
    // the user has loaded into the shell.
    let default_directory = PathBuf::from(DEFAULT_DIRECTORY);
    let default_paths = match loaded_directory::find(None)? {
        Some(loaded_path) if !default_directory.exists() => [loaded_path],
        _ => [default_directory],
    };
    let files = ConfigFiles::read(if args.rest.is_empty() {
        &default_paths[..]
    } else {
        &args.rest
    })?;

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

    let mut saved = Vec::new();
    let result = files.save(&id, cluster.as_ref(), args.force, &mut saved);
    for path in saved {
        let file = path.to_string_lossy();
        if args.json {
            Output::detect().print_fields(&[("file", &file), ("cluster_id", &id)])?;
        } else {
            Output::detect().print(&format!("{file} has cluster.id {id}\n"))?;
        }
    }
    result?;

    print_warnings(files.update_inventories());
    Ok(())
}
