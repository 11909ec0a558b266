//! `kes cluster deploy-step`: makes the decisions of the playbooks in `scripts/ansible`.

use std::io::{self, Read as _};
use std::path::Path;
use std::time::Duration;

use keswick_base::os::files;
use keswick_base::text::user_input;
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::playbook::nodes::Nodes;
use keswick_deployment::playbook::steps::Steps;
use keswick_deployment::playbook::{plan, restore, services};
use zeroize::Zeroizing;

use super::args::{DeployStepArgs, Step};
use crate::connect::credentials_without_prompt;
use crate::failure::Failure;
use crate::terminal::output::Output;
use crate::unchecked::print_notice;
use crate::wait::WAIT_DISPLAY;

/// Maximum size of a playbook's request for a plan.
const REQUEST_BYTES_MAX: u64 = 256 << 20;

/// Runs `kes cluster deploy-step`.
pub(super) async fn run(args: &DeployStepArgs) -> Result<(), Failure> {
    let dead = user_input::split_list(args.dead.as_deref().unwrap_or_default())
        .map(str::to_owned)
        .collect::<Vec<_>>();
    let nodes = Nodes {
        directory: &args.directory,
        configs: NodeConfig::read_all(&args.directory)?,
        dead: &dead,
        user: credentials_without_prompt,
    };
    let steps = Steps {
        nodes: &nodes,
        timeout: Duration::from_secs(args.timeout),
        display: WAIT_DISPLAY,
        may_interrupt: args.serving == "restart",
        lost_member: args.replace.as_deref().filter(|name| !name.is_empty()),
    };

    // Only some steps need `--node`, so this error is returned only by those steps.
    let node = nodes
        .configs
        .iter()
        .find(|node| Some(node.name()) == args.node)
        .ok_or_else(|| {
            Failure::usage(
                "kes cluster deploy-step",
                "'--node' must name a node of the directory",
            )
        });

    let output = Output::detect();
    match args.step {
        Step::Plan => output.print_json(&plan::run(&nodes, &read_request()?).await?, false),
        Step::PlanServices => {
            output.print_json(&services::run(&steps, &read_request()?).await?, false)
        }
        Step::Reload => output.print(steps.reload(node?).await?),
        Step::CheckOthers => Ok(steps.check_others(node?).await?),
        Step::CheckSaved => Ok(nodes.check_saved()?),
        Step::CheckRestart => output.print(steps.check_restart(node?).await?),
        Step::AwaitStart => Ok(steps.await_start(node?).await?),
        Step::AwaitRestart => Ok(steps.await_restart(node?).await?),
        Step::Complete => output.print(&steps.complete().await?),
        Step::Rotate => output.print(&steps.rotate().await?),
        Step::DescribeRestore => output.print(&restore::describe(&args.directory)?),
        Step::Restore => {
            let restored = Box::pin(restore::run(&steps, print_notice)).await?;
            output.print(&(restored + &steps.complete().await?))
        }
    }
}

fn read_request() -> Result<Zeroizing<Vec<u8>>, Failure> {
    let mut input = Zeroizing::new(Vec::new());
    io::stdin()
        .take(REQUEST_BYTES_MAX)
        .read_to_end(&mut input)
        .map_err(files::failed("read", Path::new("standard input")))?;
    Ok(input)
}
