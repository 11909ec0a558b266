//! Prints the failure of a command, and chooses the exit code.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::ExitCode;

use keswick_base::os::system;
use keswick_base::text::quoting::Shell;
use keswick_deployment::directory::{ADMIN_ENVIRONMENT, DEFAULT_DIRECTORY};

use crate::failure::{ConnectError, Failure};
use crate::hints::hint_for;
use crate::terminal::output::{is_interactive_session, print_labeled_error, print_stderr};

/// Exit code of a command whose effect is incomplete: it has left out keys, members or a policy.
const EXIT_INCOMPLETE: u8 = 3;

/// Prints `failure` to standard error and returns the exit code of the process.
pub(crate) fn report(failure: Failure) -> ExitCode {
    match failure {
        Failure::LeftOut | Failure::Unconfirmed | Failure::StillServed => {
            print_labeled_error("Error:", &failure.to_string());
            return ExitCode::from(EXIT_INCOMPLETE);
        }
        // End the process by SIGINT, because a shell stops its loop after Ctrl-C only if the
        // command ends that way. Otherwise, a loop that removes keys would continue with the
        // next key. Outside of an interactive session, the next arm gives the exit code 1.
        Failure::Interrupted { context: None } if is_interactive_session() => {
            system::end_as_interrupted();
        }
        Failure::Interrupted { context: None } | Failure::NotReady => {}
        // The reader closed the pipe, so no message is needed.
        Failure::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
        Failure::Connect(ConnectError::NoCredentials) if let Some(file) = admin_environment() => {
            let advice = format!("no API key specified. To act as the admin, run: . {file}");
            print_labeled_error("Error:", &advice);
        }
        failure => {
            print_labeled_error("Error:", &failure.to_string());
            if let Some(hint) = hint_for(&failure).filter(|_| io::stderr().is_terminal()) {
                print_stderr(&format!("Hint: {hint}\n"));
            }
        }
    }
    ExitCode::FAILURE
}

/// Returns the path of the admin's variables, if the current directory is that of `kes init` or
/// contains it, and the shell can load them.
fn admin_environment() -> Option<String> {
    [DEFAULT_DIRECTORY, "."]
        .map(|directory| format!("{directory}/{ADMIN_ENVIRONMENT}"))
        .into_iter()
        .find(|file| system::SHELL == Shell::Posix && Path::new(file).is_file())
}
