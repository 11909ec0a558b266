//! The command-line interface, with one folder for each command. Start with [`run`].
//!
//! * `command_line` lists the commands, and parses them by the rules of MinIO KES. `args` has the
//!   flags that several of them share.
//! * `connect` builds a client from the environment.
//! * `terminal` writes to terminals and pipes, and `failure` defines the ways a command can end
//!   early.
//!
//! Output that scripts parse must stay compatible. Help texts and notices may change.

mod access;
mod args;
mod audit;
mod backup;
mod cert;
mod cluster;
mod command_line;
mod completion;
mod connect;
mod diagnose;
mod diagnosis;
mod failure;
mod file;
mod glob;
mod hints;
mod identity;
mod init;
mod key;
mod kubernetes_kms;
mod kv;
mod listing;
mod loaded_directory;
mod log;
mod ls;
mod man;
mod metric;
mod migrate;
mod overview;
mod policy;
mod purge;
mod recovery_key;
mod reload;
mod report;
mod runtime;
mod server;
mod signals;
mod status;
mod terminal;
mod unchecked;
mod unconfirmed;
mod update;
mod vault_source;
mod version;
mod wait;

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory as _;
use keswick_base::os::support::require_unix;
use keswick_base::os::system;
use keswick_node::harden;

use cert::args::CertCommand;
use command_line::{Cli, Command, usage};
use failure::Failure;
use key::args::KeyCommand;
use kv::args::KvCommand;
use runtime::{block_on, block_on_with_progress, block_on_without_ctrl_c_handler};
use server::args::ServerArgs;
use terminal::output::{Output, print_stderr};

/// Exit code after printing help because a command is incomplete.
const EXIT_HELP: u8 = 2;

/// Runs the command given in the process arguments and returns the exit code: 0 for success, 1 for
/// an error, 2 for an incomplete command, 3 for a migration that left out keys.
pub fn run() -> ExitCode {
    system::enable_control_sequences();
    system::with_main_stack(run_command)
}

fn run_command() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // Ignore the error: it only occurs if a default provider is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();

    // A shell that completes a command line runs this program, and passes the line in the
    // environment. Print the candidates instead of running a command.
    if let Some(candidates) =
        completion::candidates::requested_candidates(Cli::command, &|name| std::env::var(name).ok())
    {
        let lines: String = candidates
            .iter()
            .map(|candidate| format!("{candidate}\n"))
            .collect();
        return finish(Output::detect().print(&lines));
    }

    let cli = match usage::parse(&arguments) {
        Ok(cli) => cli,
        Err(failure) => return fail(failure),
    };

    if let Some(feature) = cli.command.as_ref().and_then(unix_only_feature)
        && let Err(error) = require_unix(feature)
    {
        return fail(error.into());
    }

    match cli.command {
        Some(Command::Server(args)) => match check_server_arguments(&args) {
            Ok(()) => server::run(&args),
            Err(failure) => fail(failure),
        },
        Some(Command::Sidecar(args)) => match server::sidecar::enter_directory(&args) {
            Ok(args) => server::run(&args),
            Err(failure) => fail(failure),
        },
        _ => finish(run_client(&cli, &arguments)),
    }
}

/// Names the feature that `command` needs and that Windows lacks, for an error message. Returns
/// `None` if the command runs everywhere.
fn unix_only_feature(command: &Command) -> Option<&'static str> {
    match command {
        Command::Init(_) | Command::Cert { .. } => Some(loaded_directory::WRITE_FEATURE),
        Command::Sidecar(_) => Some("the sidecar"),
        Command::KubernetesKms(_) => Some(kubernetes_kms::PROVIDER),
        Command::Cluster { command } => cluster::unix_only_feature(command),
        _ => None,
    }
}

/// Returns whether `command` has root keys, key shares or the values of stored keys in its memory.
fn handles_stored_keys(command: &Command) -> bool {
    match command {
        Command::Init(_)
        | Command::RecoveryKey { .. }
        | Command::Migrate(_)
        | Command::Key {
            command: KeyCommand::Import(_) | KeyCommand::ImportVault(_),
        }
        | Command::Kv {
            command: KvCommand::ImportVault(_),
        } => true,
        Command::Cluster { command } => cluster::handles_root_keys(command),
        _ => false,
    }
}

/// Runs any command other than `kes server` and `kes sidecar`.
fn run_client(cli: &Cli, arguments: &[OsString]) -> Result<(), Failure> {
    // Disable core dumps and tracing, and lock the memory (`true`): most commands handle API keys,
    // root keys or plaintexts, and some handle every key.
    let protections = harden(true);
    if cli.command.as_ref().is_some_and(handles_stored_keys)
        && let Some(warning) = protections.warning()
    {
        terminal::output::print_labeled_error("WARNING:", &warning);
    }

    match &cli.command {
        _ if cli.version => version::run(false),
        _ if cli.auto_completion => {
            completion::install(arguments.first().map_or("kes".as_ref(), |name| name))
        }
        Some(Command::Version { json }) => version::run(*json),
        Some(Command::Init(args)) => init::run(args),
        Some(Command::Ls(args)) => block_on_with_progress(ls::run(args)),
        Some(Command::Cert {
            command: CertCommand::Renew(args),
        }) => block_on_with_progress(cert::renew(args)),
        Some(Command::Audit { command }) => audit::run(command),
        Some(Command::Backup(args)) => backup::run(args),
        Some(Command::RecoveryKey { command }) => recovery_key::run(command),
        Some(Command::Cluster { command }) => cluster::run(command, |args| {
            block_on(diagnose::run("kes cluster diagnose", args))
        }),
        Some(Command::Key { command }) => block_on_with_progress(key::run(command)),
        Some(Command::Kv { command }) => block_on_with_progress(kv::run(command)),
        Some(Command::File { command }) => block_on(file::run(command)),
        Some(Command::Access { command }) => block_on_with_progress(access::run(command)),
        Some(Command::Policy { command }) => block_on_with_progress(policy::run(command)),
        Some(Command::Identity(args)) => block_on_with_progress(identity::run(args)),
        Some(Command::Log(args)) => block_on(log::run(args)),
        Some(Command::Status(args)) => block_on(status::run(args)),
        Some(Command::Overview(args)) => block_on_with_progress(overview::run(args)),
        Some(Command::Diagnose(args)) => {
            block_on_with_progress(diagnose::run("kes diagnose", args))
        }
        Some(Command::Reload(args)) => block_on(reload::run(args)),
        Some(Command::Metric(args)) => block_on(metric::run(args)),
        Some(Command::Migrate(args)) => block_on_without_ctrl_c_handler(migrate::run(args)),
        Some(Command::KubernetesKms(args)) => {
            block_on_without_ctrl_c_handler(kubernetes_kms::run(args))
        }
        Some(Command::Completion(args)) => completion::run(args),
        Some(Command::Man(args)) => man::run(args, Cli::command()),
        Some(Command::Update(_)) => update::run(),
        // `run_command` handles the two server commands, so only `None` occurs here.
        Some(Command::Server(_) | Command::Sidecar(_)) | None => {
            Err(Failure::Incomplete("kes".to_owned()))
        }
    }
}

/// Runs the checks of `kes server` that need no configuration, and warns about flags that have no
/// effect.
fn check_server_arguments(args: &ServerArgs) -> Result<(), Failure> {
    if let Some(argument) = args.rest.first() {
        let message = if Path::new(argument).extension().is_some() && args.config.is_none() {
            "too many arguments (the configuration file needs '--config')"
        } else {
            "too many arguments"
        };
        return Err(Failure::usage("kes server", message));
    }
    if args.dev && args.config.is_some() {
        let message = "'--config' flag is not supported in development mode";
        return Err(Failure::Refused(message.to_owned()));
    }

    let obsolete_flags = [
        ("--key", &args.key, "the private key"),
        ("--cert", &args.cert, "the certificate"),
        ("--auth", &args.auth, "how clients are verified"),
    ];
    for (flag, _, setting) in obsolete_flags
        .iter()
        .filter(|(_, value, _)| value.is_some())
    {
        let message = format!(
            "'{flag}' flag is deprecated and no longer honored. Set {setting} in the config file"
        );
        terminal::output::print_labeled_error("WARNING:", &message);
    }

    if !args.dev && args.config.is_none() {
        let message = "no configuration specified; use '--config' with a file such as 'kes init' \
                       writes, or '--dev'";
        return Err(Failure::usage("kes server", message));
    }
    Ok(())
}

fn finish(result: Result<(), Failure>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => fail(failure),
    }
}

/// Prints `failure`, or the help text that it requests, and returns the exit code of the process.
fn fail(failure: Failure) -> ExitCode {
    let output = Output::detect();
    match failure {
        Failure::Help(command) => match output.print(&output.wrap_help(&usage::help(&command))) {
            Err(Failure::Output(error)) if error.kind() != io::ErrorKind::BrokenPipe => {
                report::report(Failure::Output(error))
            }
            _ => ExitCode::SUCCESS,
        },
        Failure::Incomplete(command) => {
            print_stderr(&output.wrap_help(&usage::help(&command)));
            ExitCode::from(EXIT_HELP)
        }
        failure => report::report(failure),
    }
}
