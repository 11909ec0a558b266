//! `kes cluster add`: adds a node to a directory of `kes init`, and then to the running cluster.

use std::path::Path;
use std::time::Duration;

use keswick_base::name::is_valid_name;
use keswick_base::text::quoting::quote;
use keswick_client::unchecked::Notice;
use keswick_client::wait::{NotYet, check_not_blocked};
use keswick_client::{Client, ClientError};
use keswick_deployment::add_node::{Addition, COMMAND, Request};
use keswick_deployment::directory::layout::PlannedNode;
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::running_cluster::{
    RunningCluster, UnknownCluster, Verification,
};
use keswick_wire::cluster::JoinRequest;

use super::args::AddArgs;
use super::members::advise_after_addition;
use crate::args::ConnectionFlags;
use crate::args::positional::Arguments;
use crate::connect::{self, credentials_without_prompt};
use crate::failure::{Failure, OrFailure};
use crate::loaded_directory;
use crate::terminal::output::{Output, print_stderr};
use crate::unchecked::print_notice;
use crate::wait::wait_until;

/// Time that the operator has to install and start the node.
const START_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Time for which the addition of a running node is retried.
const JOIN_TIMEOUT: Duration = Duration::from_secs(150);

/// Runs `kes cluster add`.
pub(super) async fn run(args: &AddArgs) -> Result<(), Failure> {
    let request = Request {
        directory: &args.directory,
        name: parse_node_name(args)?,
        host: args.host.as_deref(),
        site: args.site.as_deref(),
        learner: args.learner,
    };

    // A removed node may have joined again without an update of the directory. Correct the
    // directory first, so that the steps below see all members.
    loaded_directory::add_rejoined_to_lists(&args.directory).await;
    let mut addition = Addition::plan(request)?;
    let client = if args.files_only {
        None
    } else {
        Some(connect::connect(&args.connection)?.client)
    };
    let cluster = query_cluster(&args.directory, &addition.configs, client.as_ref()).await?;

    let notify = if args.json {
        print_beside_json
    } else {
        print_notice
    };
    addition.write_files(cluster, notify)?;
    print_steps(args, &addition.start_instructions(args.files_only))?;

    let Some(client) = client else {
        return print_result(args, &addition.join);
    };
    join_when_running(&client, &addition.node, &addition.join).await?;
    print_steps(args, &addition.finish()?)?;
    print_result(args, &addition.join)?;
    advise_after_addition(&client).await;
    Ok(())
}

fn parse_node_name(args: &AddArgs) -> Result<&str, Failure> {
    let mut arguments = Arguments::new(COMMAND, &args.rest);
    let name = arguments.required("node name")?;
    arguments.finish()?;
    if !is_valid_name(name) {
        return Err(arguments.usage(format!("{} is not a valid name for a node", quote(name))));
    }
    Ok(name)
}

/// Prints instructions. With `--json`, standard output is kept for the result.
fn print_steps(args: &AddArgs, text: &str) -> Result<(), Failure> {
    if !args.json {
        return Output::detect().print(text);
    }

    print_stderr(text);
    Ok(())
}

/// Prints `notice` on standard error, whatever its kind.
fn print_beside_json(notice: Notice) {
    match notice {
        Notice::Change(text) => print_stderr(&text),
        notice => print_notice(notice),
    }
}

/// Prints the result as JSON with `--json`, and nothing otherwise.
fn print_result(args: &AddArgs, request: &JoinRequest) -> Result<(), Failure> {
    let JoinRequest { name, address, .. } = request;
    let result = serde_json::json!({ "name": name, "address": address, "added": !args.files_only });
    if args.json {
        Output::detect().print_json(&result, /* may_indent */ false)?;
    }
    Ok(())
}

/// Queries the cluster of the `nodes`, which must respond if there is a `client`.
async fn query_cluster(
    directory: &Path,
    nodes: &[NodeConfig],
    client: Option<&Client>,
) -> Result<Result<RunningCluster, UnknownCluster>, Failure> {
    Ok(match client {
        None => {
            RunningCluster::of_directory(
                directory,
                nodes,
                credentials_without_prompt,
                Verification::Required,
            )
            .await
        }
        Some(client) => {
            // Request the status only to fail early: unlike the query below, this request is
            // retried, and explains its failure.
            client
                .cluster_status()
                .await
                .or_failure("failed to get the members of the cluster: ")?;

            let cluster = RunningCluster::query(client, nodes)
                .await
                .map_err(Failure::UnknownCluster)?;
            Ok(cluster)
        }
    })
}

/// Waits until `node` responds to clients, and then adds it to the cluster of `client`.
async fn join_when_running(
    client: &Client,
    node: &PlannedNode,
    request: &JoinRequest,
) -> Result<(), Failure> {
    // Don't verify the certificate: any response counts, and the members authenticate the node when
    // they add it.
    let flags = ConnectionFlags {
        server: Some(node.url()),
        insecure: true,
    };
    let new_node = connect::connect_with_optional_credentials(&flags)?.client;

    let check_running = async || match new_node.live().await {
        Err(ClientError::Connection { .. }) => {
            Err(NotYet::Pending(format!("start it at {}", node.url())))
        }
        // The node responds, but its start may still wait for the operator, for example for the
        // shares of its root key.
        _ => check_not_blocked(&new_node).await,
    };
    wait_until(
        &format!("Waiting for {}", node.name),
        START_TIMEOUT,
        check_running,
    )
    .await?;

    let join = async || Ok(client.join_member(request).await?);
    wait_until("Adding the member", JOIN_TIMEOUT, join)
        .await
        .map_err(|error| {
            error.explained(|error| {
                format!("failed to add member {}: {error}", quote(&request.name))
            })
        })
}
