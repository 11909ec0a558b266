//! `kes backup`, which copies the scheduled snapshots of a cluster into a folder.
//!
//! [`keswick_backup_folder`] fills and prunes the folder. With `--check`, [`check`] instead tests
//! that the recovery key, or the operator's archived root keys, open its newest snapshot.

pub(crate) mod args;
mod check;

use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_backup_folder::job::{EXPECTS_DIRECTORY, Job};
use keswick_backup_folder::metric::write_metric;
use keswick_backup_folder::{Event, prune};
use keswick_base::clock::Timestamp;
use keswick_base::text::duration::display_seconds;
use keswick_base::text::printable::escape_path;
use keswick_deployment::DeploymentError;
use keswick_deployment::directory::{DEFAULT_DIRECTORY, node_directories};
use keswick_deployment::recovery::save::Current;
use serde_json::json;

use self::args::BackupArgs;
use crate::args::positional::Arguments;
use crate::failure::Failure;
use crate::runtime::{block_on, block_on_without_ctrl_c_handler};
use crate::terminal::output::{Output, print_labeled_error, print_note};
use crate::terminal::progress::{with_blocking_progress, with_progress};
use crate::terminal::recovery_key::read_recovery_key;
use crate::{connect, loaded_directory};

/// Default of `--timeout`: the time in which the nodes usually write a snapshot that the job has
/// requested ahead of their schedule.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(90);

const KEYS_ELSEWHERE: &str =
    "the keys in the cluster's external keystore are not included; back that up as well";

/// Runs `kes backup`.
pub(crate) fn run(args: &BackupArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes backup", &args.rest);
    let folder = Path::new(arguments.required("folder")?);
    arguments.finish()?;

    if args.prune {
        return delete_old_copies(args, folder);
    }

    if args.only_directory {
        return block_on(async { save_only_directory(args, folder) });
    }

    let keys_elsewhere = if args.check {
        let recovery_key = args.recovery_key.as_deref().map(read_recovery_key);
        let recovery_key = recovery_key.transpose()?;
        // Let Ctrl-C end the process, because reading the snapshot blocks the thread.
        with_blocking_progress("Checking the snapshot", || {
            block_on_without_ctrl_c_handler(check::run(args, folder, recovery_key.as_ref()))
        })?
    } else {
        block_on(back_up(args, folder))?
    };
    if keys_elsewhere {
        print_labeled_error("WARNING:", KEYS_ELSEWHERE);
    }
    Ok(())
}

/// Prunes `folder`, and reports the deleted files.
fn delete_old_copies(args: &BackupArgs, folder: &Path) -> Result<(), Failure> {
    let output = Output::detect();
    let deleted = prune::run(folder, &|event| print_event(args, event))?;

    if args.json {
        output.print_json(&json!({ "deleted": deleted }), /* may_indent */ true)?;
    } else if output.terminal && deleted.is_empty() {
        output.print("No copy is both superseded and old enough to be deleted.\n")?;
    }
    Ok(())
}

/// Runs `kes backup --only-directory`.
fn save_only_directory(args: &BackupArgs, folder: &Path) -> Result<(), Failure> {
    let directory = loaded_directory::find(None)?.unwrap_or_else(|| DEFAULT_DIRECTORY.into());
    node_directories(&directory)?;
    let Some(current) = Current::prepare(&directory)? else {
        return Err(Failure::Refused(format!(
            "'{}' needs a recovery key and the cluster's ID; run 'kes recovery-key new' and 'kes \
             cluster save-id'",
            directory.display()
        )));
    };

    let added = save_directory(args, &current, folder)?;
    if args.json {
        Output::detect().print_json(&json!({ "added": added }), /* may_indent */ true)?;
    }
    Ok(())
}

/// Saves the `current` directory in `folder`. Reports the new files, and returns their names.
fn save_directory(
    args: &BackupArgs,
    current: &Current<'_>,
    folder: &Path,
) -> Result<Vec<String>, DeploymentError> {
    let mut notes = Vec::new();
    let added = current.save_to(folder, args.force, &mut notes)?;
    for name in &added {
        print_event(args, Event::Added(name.clone()));
    }
    for note in &notes {
        print_note(note);
    }
    Ok(added)
}

/// Runs the job, and reports its success. Returns whether to warn of an external keystore.
async fn back_up(args: &BackupArgs, folder: &Path) -> Result<bool, Failure> {
    // Create the metric with the time 0, so that an alert on its age also fires for a job that has
    // never succeeded. Ignore the error: it must not prevent the backup, and the write after a
    // successful backup reports it.
    if let Some(file) = args.metrics.as_deref().filter(|file| !file.exists()) {
        let _ = write_metric(file, folder, 0);
    }

    let output = Output::detect();
    let client = connect::connect(&args.connection)?.client;
    let ca_file = std::env::var_os(connect::CA_FILE).map(PathBuf::from);
    let report = |event| print_event(args, event);
    let mut job = Job::new(&client, folder, ca_file.as_deref(), &report)?;
    job.expects_directory = std::env::var_os(EXPECTS_DIRECTORY).is_some();
    let save = |cluster: &str| {
        let current = Current::of_job(DEFAULT_DIRECTORY.as_ref(), cluster);
        current
            .and_then(|found| {
                found
                    .map(|current| save_directory(args, &current, folder))
                    .transpose()
            })
            .map(drop)
            .map_err(|error| format!("failed to save {DEFAULT_DIRECTORY}: {error}"))
    };
    let run = Box::pin(job.run(timeout(args), &save));
    let success = with_progress("Copying the snapshots", run).await?;

    if let Some(file) = &args.metrics {
        write_metric(file, folder, Timestamp::now().seconds)?;
    }

    let newest = folder.join(&success.newest);
    if args.json {
        let report = json!({
            "added": job.added,
            "newest": newest.to_string_lossy(),
            "lag_seconds": success.lag,
            "keys_elsewhere": success.keys_elsewhere,
        });
        output.print_json(&report, /* may_indent */ true)?;
    } else if output.terminal {
        let missing = match success.lag {
            0 => String::new(),
            lag => format!(", except for the last {}", display_seconds(lag)),
        };
        output.print(&format!(
            "'{}' has all changes of the cluster{missing}.\n",
            escape_path(&newest)
        ))?;
    }

    // Without a terminal, the command is probably a scheduled job that runs every minute. It then
    // warns only if it has added a file, so that the warning doesn't fill the log.
    Ok(success.keys_elsewhere && (output.terminal || !job.added.is_empty()))
}

fn timeout(args: &BackupArgs) -> Duration {
    args.timeout
        .map_or(DEFAULT_TIMEOUT, |time| time.to_std().unwrap_or_default())
}

fn print_event(args: &BackupArgs, event: Event) {
    let output = Output::detect();
    let print_line = |line: String| {
        if !args.json {
            // Ignore the error: a closed pipe must not stop the backup or the pruning.
            let _ = output.print(&line);
        }
    };

    match event {
        Event::Added(name) => print_line(format!("added {name}\n")),
        Event::Deleted(name) => print_line(format!("deleted {name}\n")),
        Event::Waiting(reason) if output.terminal => {
            let limit = display_seconds(timeout(args).as_secs());
            print_note(&format!("waiting for up to {limit}: {reason}"));
        }
        Event::Waiting(_) => {}
        Event::Warning(text) => print_labeled_error("WARNING:", &text),
    }
}
