//! `kes recovery-key`, which creates and confirms the [recovery key](keswick_deployment::recovery).

pub(crate) mod args;

use std::fs::File;
use std::path::{Path, PathBuf};

use keswick_base::os::support::require_unix;
use keswick_base::os::system;
use keswick_base::text::quoting::shell_word;
use keswick_deployment::directory::{DEFAULT_DIRECTORY, node_directories, refused};
use keswick_deployment::recovery::{self, KEY_FILE};

use self::args::{RecoveryKeyArgs, RecoveryKeyCommand};
use crate::args::positional::Arguments;
use crate::failure::Failure;
use crate::loaded_directory::{self, WRITE_FEATURE};
use crate::terminal::output::Output;
use crate::terminal::recovery_key::read_recovery_key;

/// Runs `kes recovery-key`.
pub(crate) fn run(command: &RecoveryKeyCommand) -> Result<(), Failure> {
    let text = match command {
        RecoveryKeyCommand::New(args) => create(&directory("kes recovery-key new", args)?)?,
        RecoveryKeyCommand::Confirm(args) => {
            confirm(&directory("kes recovery-key confirm", args)?)?
        }
    };
    Output::detect().print(&text)
}

fn directory(command: &'static str, args: &RecoveryKeyArgs) -> Result<PathBuf, Failure> {
    Arguments::new(command, &args.rest).finish()?;
    require_unix(WRITE_FEATURE)?;

    let directory = loaded_directory::find(args.directory.path.as_deref())?;
    let directory = directory.unwrap_or_else(|| DEFAULT_DIRECTORY.into());
    node_directories(&directory)?;
    Ok(directory)
}

fn create(directory: &Path) -> Result<String, Failure> {
    let former_key = if recovery::create_key(directory)? {
        "Keep the former key until 'kes backup --check' passes with the new one.\n"
    } else {
        ""
    };
    let steps = recovery::store_steps(&shell_word(&directory.to_string_lossy()));
    Ok(format!("{steps}{former_key}"))
}

fn confirm(directory: &Path) -> Result<String, Failure> {
    let is_input = |file| system::is_same_regular_file(&file, &system::binary_input()?);
    if File::open(directory.join(KEY_FILE))
        .and_then(is_input)
        .unwrap_or(false)
    {
        return Err(refused(&format!(
            "the input is {KEY_FILE} itself, which this command deletes. Enter your stored copy"
        ))
        .into());
    }

    let text = if recovery::confirm_key(directory, &read_recovery_key(Path::new("-"))?)? {
        "Your copy is correct, and is now the only one. The backup uses it after the next \
         deployment, or on\none machine after the next run of 'kes backup'.\n"
    } else {
        "Your copy is correct.\n"
    };
    Ok(text.to_owned())
}
