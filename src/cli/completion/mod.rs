//! Prints and installs shell completion. The scripts run this program to get the words that can
//! complete a command line, which the module `candidates` finds.

pub(crate) mod args;
pub(crate) mod candidates;

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::ValueEnum as _;
use keswick_base::text::quoting::quote;

use self::args::{CompletionArgs, Shell};
use super::failure::Failure;
use super::terminal::output::{EnvLookup, Output};

/// Runs `kes completion`, which prints a completion script.
pub(crate) fn run(args: &CompletionArgs) -> Result<(), Failure> {
    let usage = |message: String| Failure::usage("kes completion", message);
    let shell = match args.rest.as_slice() {
        [] => return Err(usage("no shell specified".to_owned())),
        [name] => Shell::from_str(name, false)
            .map_err(|_| usage(format!("{} is not a supported shell", quote(name))))?,
        _ => return Err(usage("too many arguments".to_owned())),
    };
    Output::detect().print(script(shell))
}

/// Returns the completion script for `shell`.
fn script(shell: Shell) -> &'static str {
    match shell {
        Shell::Bash => include_str!("kes.bash"),
        Shell::Zsh => include_str!("kes.zsh"),
        Shell::Fish => include_str!("kes.fish"),
    }
}

/// Why completion cannot be installed.
#[derive(Debug, thiserror::Error)]
enum InstallError {
    #[error("failed to detect shell. The env variable $SHELL is not defined")]
    NoShell,
    #[error("auto-completion for '{0}' is not available")]
    UnknownShell(String),
    #[error("failed to detect home directory. The env variable $HOME is not defined")]
    NoHome,
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Runs `kes --auto-completion`, which installs completion for the user's shell. `program` is the
/// command name that the shell is to complete.
pub(crate) fn install(program: &OsStr) -> Result<(), Failure> {
    let binary = std::env::current_exe().map_err(|source| Failure::System {
        what: "failed to locate this program",
        source,
    })?;

    let name = program.to_string_lossy();
    let env = |name: &str| std::env::var(name).ok();
    let message =
        install_for(&env, &binary, &name).map_err(|error| Failure::Refused(error.to_string()))?;
    Output::detect().print(&message)
}

/// Adds the missing completion lines to the shell's startup file, so that the shell runs `binary`
/// to complete the command `name`. Returns the message for the user.
fn install_for(env: EnvLookup<'_>, binary: &Path, name: &str) -> Result<String, InstallError> {
    let shell = env("SHELL")
        .filter(|shell| !shell.is_empty())
        .ok_or(InstallError::NoShell)?;
    let home = || env("HOME").map(PathBuf::from).ok_or(InstallError::NoHome);

    let complete = format!("complete -o default -C {} {name}", binary.display());
    let (path, lines) = if shell.ends_with("zsh") {
        // `complete` needs the completion system of zsh, which is off by default.
        let enable = "(( $+functions[compdef] )) || { autoload -U compinit && compinit -i; }";
        let load = "autoload -U +X bashcompinit && bashcompinit";
        let lines = vec![enable.to_owned(), load.to_owned(), complete];
        (home()?.join(".zshrc"), lines)
    } else if shell.ends_with("bash") {
        (home()?.join(".bashrc"), vec![complete])
    } else if shell.ends_with("fish") {
        let config = env("XDG_CONFIG_HOME")
            .map(PathBuf::from)
            .map_or_else(|| home().map(|home| home.join(".config")), Ok)?;
        let path = config.join("fish").join("completions").join("kes.fish");
        (
            path,
            vec![format!("{} completion fish | source", binary.display())],
        )
    } else {
        return Err(InstallError::UnknownShell(shell));
    };

    let io_error = |source| InstallError::Io {
        path: path.clone(),
        source,
    };
    create_if_missing(&path).map_err(io_error)?;
    let content = fs::read_to_string(&path).map_err(io_error)?;

    let missing_lines: Vec<&String> = lines
        .iter()
        .filter(|line| !content.lines().any(|old| old == *line))
        .collect();
    // Completion is installed if the file has the last line. The other lines only prepare that one,
    // so appending them after it would have no effect.
    let is_installed = lines
        .last()
        .is_some_and(|last| !missing_lines.contains(&last));
    if is_installed {
        return Ok("Completion is already installed.\n".to_owned());
    }

    let mut text = String::new();
    if !content.is_empty() && !content.ends_with('\n') {
        text.push('\n');
    }
    for line in missing_lines {
        text.push_str(line);
        text.push('\n');
    }

    let file = OpenOptions::new().append(true).open(&path);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(io_error)?;

    let path_text = path.display();
    let indented_lines: String = lines.iter().map(|line| format!("   {line}\n")).collect();
    Ok(format!(
        "Added completion to '{path_text}'\n\n\
         To uninstall completion remove the following lines from '{path_text}':\n{indented_lines}"
    ))
}

/// Creates an empty file and its directory if they are missing.
fn create_if_missing(path: &Path) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    OpenOptions::new()
        .append(true)
        .create(true)
        .open(path)
        .map(drop)
}

#[cfg(test)]
pub(crate) mod tests;
