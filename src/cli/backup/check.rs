//! `kes backup --check`, which opens the newest copy, and prints what it contains.

use std::path::Path;

use keswick_backup_folder::folder::cluster_id_in;
use keswick_backup_folder::index::Index;
use keswick_base::clock::Timestamp;
use keswick_base::os::atomic_file::parent_of;
use keswick_base::text::printable::escape_path;
use keswick_base::text::units::uptime;
use keswick_client::unchecked::Notice;
use keswick_cluster::scheduled_snapshot_time;
use keswick_deployment::recovery::RecoveryKey;
use keswick_deployment::restore::check::Check;
use keswick_state_machine::State;
use serde_json::json;

use super::args::BackupArgs;
use crate::failure::Failure;
use crate::terminal::output::Output;
use crate::unchecked::print_notice;

/// Opens the newest snapshot in `path`, or the file at `path`. Returns whether its cluster has an
/// external keystore.
pub(super) async fn run(
    args: &BackupArgs,
    path: &Path,
    recovery_key: Option<&RecoveryKey>,
) -> Result<bool, Failure> {
    let check = Check {
        kept_directory: args.from.as_deref(),
        recovery_key,
        root_key: args.root_key.as_deref(),
        config: args.config.as_deref(),
    };
    let snapshot = check.open(path, print_notice).await?;

    report(args, &snapshot.path, &snapshot.state)?;
    check.compare_settings(&snapshot, print_notice)?;
    Ok(snapshot.state.keys_elsewhere())
}

/// Prints what the snapshot contains, and its age if the file name has a time.
fn report(args: &BackupArgs, snapshot: &Path, state: &State) -> Result<(), Failure> {
    let counts = state.counts();
    let name = snapshot.file_name().unwrap_or_default().to_string_lossy();
    let age = scheduled_snapshot_time(&name)
        .and_then(|time| u64::try_from(Timestamp::now().seconds - time).ok());

    let index = cluster_id_in(snapshot).map(|id| Index::read(parent_of(snapshot), &id, drop));
    let confirmed_hour = index.transpose()?.and_then(|index| index.confirmed_hour);
    let confirmed = match confirmed_hour.map(|hour| (Timestamp::now().seconds - hour) / 3600) {
        None => "unknown".to_owned(),
        Some(..=1) => "within the last two hours".to_owned(),
        Some(hours) => {
            let age = uptime(hours.unsigned_abs() * 3600);
            let warning = format!("this folder lacks any changes of the last {age}; check its job");
            print_notice(Notice::Warning(warning));
            format!("{age} ago")
        }
    };

    let output = Output::detect();
    if args.json {
        let report = json!({
            "file": snapshot.to_string_lossy(),
            "age_seconds": age,
            "confirmed_hour": confirmed_hour.map(|hour| Timestamp::from_seconds(hour).to_rfc3339()),
            "keys": counts.keys,
            "policies": counts.policies,
            "identities": counts.identities,
            "keys_elsewhere": state.keys_elsewhere(),
        });
        return output.print_json(&report, true);
    }

    output.print(&format!(
        "Opened '{}'\n  Age        {}\n  Confirmed  {confirmed}\n  Keys       {}\n  \
         Policies   {}\n  Identities {}\n",
        escape_path(snapshot),
        age.map_or_else(|| "unknown".to_owned(), uptime),
        counts.keys,
        counts.policies,
        counts.identities
    ))
}
