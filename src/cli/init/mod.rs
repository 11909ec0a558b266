//! `kes init`: writes everything that a new cluster needs into one directory.

pub(crate) mod args;

use keswick_deployment::directory::DEFAULT_DIRECTORY;
use keswick_deployment::directory::layout::Layout;
use keswick_deployment::grant::other_apis::Api;
use keswick_deployment::init::{self, Request};

use self::args::InitArgs;
use crate::args::positional::Arguments;
use crate::failure::Failure;
use crate::runtime::block_on_without_ctrl_c_handler;
use crate::terminal::output::Output;
use crate::terminal::progress::with_blocking_progress;
use crate::terminal::recovery_key::read_recovery_key;
use crate::unchecked::print_notice;

/// Runs `kes init`.
pub(crate) fn run(args: &InitArgs) -> Result<(), Failure> {
    let mut request = request(args)?;
    let recovery_key = args.recovery_key.as_deref().map(read_recovery_key);
    let recovery_key = recovery_key.transpose()?;
    request.recovery_key = recovery_key.as_ref();

    let write = || Ok(init::run(&request, print_notice)?);
    let instructions = if request.snapshot.is_some() || recovery_key.is_some() {
        with_blocking_progress("Checking the snapshot", || {
            block_on_without_ctrl_c_handler(async { write() })
        })?
    } else {
        write()?
    };
    Output::detect().print(&instructions)
}

fn request(args: &InitArgs) -> Result<Request<'_>, Failure> {
    let mut arguments = Arguments::new("kes init", &args.rest);
    let argument = arguments.optional().unwrap_or(DEFAULT_DIRECTORY);
    arguments.finish()?;
    // In `kes init 3`, the user probably means a number of nodes.
    if argument.parse::<u8>().is_ok() {
        let message = format!(
            "use '--nodes {argument}' for a number of nodes, or './{argument}' for a directory"
        );
        return Err(arguments.usage(message));
    }

    if args.snapshot.is_some() && args.from.is_none() && args.root_key.is_none() {
        return Err(arguments.usage("'--snapshot' needs '--from' or '--root-key'"));
    }

    Ok(Request {
        directory: argument,
        layout: Layout {
            nodes: args.nodes,
            hosts: &args.hosts,
            port: args.port,
        },
        audit: (args.audit || args.no_audit).then_some(args.audit),
        from: args.from.as_deref(),
        recovery_key: None,
        is_running: args.running,
        snapshot: args.snapshot.as_deref(),
        root_key: args.root_key.as_deref(),
        backup: &args.backup,
        store: &args.store,
        apis: args
            .api
            .iter()
            .filter_map(|name| Api::named(name))
            .collect(),
    })
}
