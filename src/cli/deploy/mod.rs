//! `kes cluster deploy-step`: the judgement behind the playbooks in `scripts/ansible`.
//!
//! A playbook reports the files of all hosts, and gets a [`plan`]. It then copies files and starts
//! services, one host at a time, and [`nodes`] checks each result.

pub(crate) mod args;
mod connections;
mod host;
mod nodes;
mod plan;
mod restart;
mod root_keys;

use std::time::Duration;

use keswick_base::text::user_input;

use self::args::{DeployStepArgs, Step};
use self::nodes::Nodes;
use crate::directory::node_config::NodeConfig;
use crate::failure::Failure;
use crate::terminal::output::Output;

/// Runs `kes cluster deploy-step`.
pub(crate) async fn run(args: &DeployStepArgs) -> Result<(), Failure> {
    let dead = Vec::from_iter(
        user_input::split_list(args.dead.as_deref().unwrap_or_default()).map(str::to_owned),
    );
    let nodes = Nodes {
        directory: &args.directory,
        configs: NodeConfig::read_all(&args.directory)?,
        timeout: Duration::from_secs(args.timeout),
        dead: &dead,
        may_interrupt: args.serving == "restart",
    };
    let node = nodes
        .configs
        .iter()
        .find(|node| Some(node.name()) == args.node);
    let node = node.ok_or_else(|| {
        Failure::usage(
            "kes cluster deploy-step",
            "'--node' must name a node of the directory",
        )
    });

    let output = Output::detect();
    match args.step {
        Step::Plan => output.print_json(&plan::run(&nodes).await?, false),
        Step::Reload => output.print(nodes.reload(node?).await?),
        Step::CheckOthers => nodes.check_others(node?).await,
        Step::CheckRestart => output.print(nodes.check_restart(node?).await?),
        Step::AwaitStart => nodes.await_start(node?).await,
        Step::AwaitRestart => nodes.await_restart(node?).await,
        Step::Complete => output.print(&nodes.complete().await?),
        Step::Rotate => output.print(&root_keys::rotate(&nodes).await?),
    }
}
