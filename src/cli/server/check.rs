//! `kes server --check`: validates a configuration without starting a server.

use std::process::ExitCode;

use keswick_base::text::printable::escape_path;
use keswick_node::{NodeError, check, harden, run_system};

use super::args::ServerArgs;
use crate::report::report;
use crate::terminal::output::{Output, print_labeled_error, print_note};

/// Checks the configuration file given in `args`. Fails if a server would not start with it, and
/// prints warnings for suspicious settings.
pub(crate) fn run(args: &ServerArgs) -> ExitCode {
    let protections = harden(/* lock_memory */ true);
    // A development server ignores the configuration file, so there is nothing to check.
    let config = if args.dev {
        None
    } else {
        args.config.as_deref()
    };
    let Some(path) = config else {
        print_labeled_error(
            "Error:",
            "'--check' requires a configuration; add '--config FILE'",
        );
        return ExitCode::FAILURE;
    };

    let result = run_system(check(path, args.addr.as_deref()));
    let mut findings = match result.and_then(|inner: Result<_, NodeError>| inner) {
        Ok(findings) => findings,
        Err(error) => {
            print_labeled_error("Error:", &error.to_string());
            return ExitCode::FAILURE;
        }
    };

    findings.warnings.extend(protections.warning());

    for root_key in &findings.root_keys {
        print_note(root_key);
    }
    for warning in &findings.warnings {
        print_labeled_error("Warning:", warning);
    }

    let mut text = format!("A server can start with '{}'\n", escape_path(path));
    for item in &findings.unchecked {
        text.push_str(&format!("Not checked: {item}\n"));
    }
    match Output::detect().print(&text) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report(failure),
    }
}
