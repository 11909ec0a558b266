//! `kes cert`, which renews the certificates in a directory of `kes init`.

pub(crate) mod args;

use keswick_deployment::renew::{self, Request, Step};

use self::args::RenewArgs;
use crate::connect::credentials_without_prompt;
use crate::failure::Failure;
use crate::loaded_directory;
use crate::terminal::output::Output;
use crate::unchecked::print_notice;

/// Runs `kes cert renew`.
pub(crate) async fn renew(args: &RenewArgs) -> Result<(), Failure> {
    // A removed node may have joined again without an update of the directory. Correct the
    // directory first, so that this node is renewed too.
    loaded_directory::add_rejoined_to_lists(&args.directory).await;

    let request = Request {
        directory: &args.directory,
        nodes: &args.nodes,
        added_names: &args.add_name,
        step: step(args),
        force: args.force,
    };
    let instructions = renew::run(&request, credentials_without_prompt, print_notice).await?;
    Output::detect().print(&instructions)
}

/// Returns the step that the flags select. They exclude each other.
fn step(args: &RenewArgs) -> Step {
    if args.new_authority {
        Step::NewAuthority
    } else if args.switch {
        Step::Switch
    } else if args.drop_old {
        Step::DropOld
    } else if args.cancel {
        Step::Cancel
    } else {
        Step::Renew
    }
}
