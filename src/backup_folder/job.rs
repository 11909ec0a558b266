//! Copies the snapshots that a folder lacks, until a member confirms the folder's newest one.
//!
//! Each attempt lists the snapshots of all cluster members, and fetches the missing ones. A member
//! confirms a snapshot by reporting its lag (`keswick_cluster::snapshot::schedule::offer`). The lag
//! is 0 if the snapshot lacks nothing. The job succeeds if the newest file in the folder has an
//! acceptable lag. Otherwise the next attempt requests a newer snapshot.
//!
//! With each listing, the job reports which content it holds. That tells the cluster of a success.
//! If the recovery key could not restore the backup, the job copies everything, and then fails.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use keswick_base::os::files;
use keswick_base::text::duration::display_seconds;
use keswick_base::text::printable::escape_for_display;
use keswick_client::{BackupSource, Client, ClientError};
use keswick_wire::backup::{BackupListing, MemberSnapshots};
use keswick_wire::diagnosis::{SnapshotFile, SnapshotState};
use sha2::{Digest as _, Sha256};

use crate::copies::Copies;
use crate::copy;
use crate::directory_file;
use crate::error::BackupError;
use crate::event::{Event, Report};
use crate::folder::{Folder, SnapshotName, is_cluster_id};
use crate::index::IndexedFile;
use crate::names;

/// Interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Name of the variable which tells the job that its folder must have a directory file.
pub const EXPECTS_DIRECTORY: &str = "KES_BACKUP_EXPECTS_DIRECTORY";

/// Content digest that matches no snapshot, so that the cluster shows the backup as late. A job
/// that reports no digest would never be overdue.
const NOT_RESTORABLE: &str = "not-restorable";

/// Writes a directory file for the cluster with this ID, or returns why that has failed.
pub type SaveDirectory<'a> = &'a dyn Fn(&str) -> Result<(), String>;

/// What a member has confirmed.
pub struct Success {
    /// Name of the folder's newest snapshot.
    pub newest: String,
    /// Seconds for which the snapshot may lack changes.
    pub lag: u64,
    /// Whether the keys are in an external keystore, and thus not in the snapshot.
    pub keys_elsewhere: bool,
}

/// One run of `kes backup`.
pub struct Job<'a> {
    client: &'a Client,
    folder: &'a Path,
    /// File with the certificates that `client` trusts, or `None` if it trusts those of the system.
    ca_file: Option<&'a Path>,
    report: Report<'a>,
    /// Whether the job fails if the folder has no directory file.
    pub expects_directory: bool,
    /// Names of the files that this run has added.
    pub added: Vec<String>,
    /// Why the last attempt has not copied some files.
    copy_errors: Vec<String>,
    /// Whether a listed file was removed or renamed before the last attempt could fetch it.
    has_missed_file: bool,
    /// Unix time of the folder's newest snapshot, if the last attempt got no confirmation for it.
    /// The next attempt sends this time to request a newer snapshot.
    unconfirmed_time: Option<i64>,
}

impl<'a> Job<'a> {
    /// Creates `folder` if it is missing, and removes the unfinished files of killed jobs. The
    /// index will record the certificates in `ca_file`, which `client` trusts.
    pub fn new(
        client: &'a Client,
        folder: &'a Path,
        ca_file: Option<&'a Path>,
        report: Report<'a>,
    ) -> Result<Self, BackupError> {
        copy::prepare(folder)?;
        Ok(Self {
            client,
            folder,
            ca_file,
            report,
            expects_directory: false,
            added: Vec::new(),
            copy_errors: Vec::new(),
            has_missed_file: false,
            unconfirmed_time: None,
        })
    }

    /// Copies files until the newest one is confirmed. Fails if that takes longer than `timeout`
    /// after the first attempt, or if waiting can't help.
    pub async fn run(
        &mut self,
        timeout: Duration,
        save: SaveDirectory<'_>,
    ) -> Result<Success, BackupError> {
        let mut result = self.attempt(save).await?;
        // If the listing was outdated, get a new one immediately.
        if self.has_missed_file {
            result = self.attempt(save).await?;
        }

        if let Err(reason) = &result
            && !timeout.is_zero()
        {
            (self.report)(Event::Waiting(reason.clone()));
        }
        let start = Instant::now();
        while result.is_err() && start.elapsed() < timeout {
            tokio::time::sleep(RETRY_INTERVAL).await;
            result = self.attempt(save).await?;
        }

        for error in &self.copy_errors {
            (self.report)(Event::Warning(error.clone()));
        }
        result.map_err(|reason| incomplete(&reason))
    }

    /// Lists and copies once. The outer error ends the job. The inner error says why the backup is
    /// not complete yet, which another attempt may change.
    async fn attempt(
        &mut self,
        save: SaveDirectory<'_>,
    ) -> Result<Result<Success, String>, BackupError> {
        // The cluster is usually that of the folder's newest file.
        let folder = Folder::read(self.folder)?;
        let last_cluster = folder
            .newest_of_each_cluster()
            .first()
            .map(|newest| &newest.cluster);
        let copies = last_cluster
            .map(|cluster| Copies::read(self.folder, cluster, self.report))
            .transpose()?;
        let reported = copies.as_ref().and_then(|copies| self.held_content(copies));
        let reported = reported.map(str::to_owned);

        let start = Instant::now();
        let newer_than = self.unconfirmed_time.take();
        let source = match self
            .client
            .list_backup(newer_than, reported.as_deref())
            .await
        {
            Err(ClientError::NotClustered) => {
                return Err(incomplete("the server is not part of a cluster"));
            }
            Err(error) if error.status() == Some(403) => {
                return Err(incomplete(&format!(
                    "{error}. The job needs 'kes access grant --preset backup'. If it had that, \
                     check that the cluster has not lost its data"
                )));
            }
            result => result.map_err(BackupError::Listing)?,
        };
        let listing = &source.listing;
        if listing.is_unused {
            return Err(incomplete(
                "the cluster is empty, and has never stored anything. If it has lost its data, \
                 see guide/restore.md",
            ));
        }

        if !is_cluster_id(&listing.cluster_id) {
            return Ok(Err(format!(
                "the node has no cluster: {}",
                escape_for_display(&listing.problem)
            )));
        }
        let mut copies = match copies {
            Some(copies) if copies.cluster == listing.cluster_id => copies,
            _ => Copies::read(self.folder, &listing.cluster_id, self.report)?,
        };

        // The directory comes first, because it has the root keys of the snapshots.
        let save_result = save(&listing.cluster_id).map_err(BackupError::Refused);

        // Record the names of the admins and essential keys even if the copying has failed.
        let copy_result = self.copy_missing(&source, &mut copies).await;
        let record_result = self.record_names(listing);
        copy_result.and(record_result).and(save_result)?;
        if listing.members.iter().all(|member| member.has_no_schedule) {
            return Err(incomplete(
                "no member writes scheduled snapshots; set `cluster.snapshots`",
            ));
        }

        match self.check_confirmation(listing, &copies, start.elapsed()) {
            Ok(success) => {
                copies.confirm(&success.newest, listing, self.ca_file)?;
                if self.copy_errors.is_empty() && !self.has_missed_file {
                    copies.review(listing)?;
                }

                let held = self.held_content(&copies);
                if held.is_some() && held != reported.as_deref() {
                    // Ignore the error: the copy is complete, and the next run reports it too.
                    let _ = self.client.list_backup(None, held).await;
                }
                self.check_directory_file(&success.newest)?;
                Ok(Ok(success))
            }
            Err(reason) => {
                let newest = copies.newest();
                if let Some(newest) = newest
                    && newest.is_from_future()
                {
                    return Err(incomplete(&format!(
                        "the name of '{}' has a time in the future, so a restore can't tell which \
                         file is the newest. Correct the clocks, and move that file out of the \
                         folder and off the node",
                        self.folder.join(&newest.name).display()
                    )));
                }
                self.unconfirmed_time = newest.map(|newest| newest.time);
                Ok(Err(reason + &member_errors(listing)))
            }
        }
    }

    /// Checks that the recovery key, if the cluster has one, restores the snapshot `name`.
    fn check_directory_file(&self, name: &str) -> Result<(), BackupError> {
        directory_file::check(&self.folder.join(name), self.expects_directory)
    }

    /// Returns the digest of the content of the newest of the `copies`, if it is known.
    fn held_content<'c>(&self, copies: &'c Copies<'_>) -> Option<&'c str> {
        let newest = copies.newest()?;
        match self.check_directory_file(&newest.name) {
            Ok(()) => copies.content_of(newest),
            Err(_) => Some(NOT_RESTORABLE),
        }
    }

    /// Checks that a member confirms the newest of the `copies` with an acceptable lag. The error
    /// says why the lag is unknown or too long. The listing has the age `elapsed`.
    fn check_confirmation(
        &self,
        listing: &BackupListing,
        copies: &Copies<'_>,
        elapsed: Duration,
    ) -> Result<Success, String> {
        // A node reports a problem if it doesn't know the cluster's current state, for example
        // without a quorum.
        if !listing.problem.is_empty() {
            return Err(listing.problem.clone());
        }
        let newest = copies
            .newest()
            .ok_or("the folder has no snapshot of this cluster")?;
        let name = &newest.name;

        let confirmations = listing.members.iter().filter_map(|member| {
            let confirmation = member.confirmation.as_ref()?;
            let is_held = copies.content_of(newest)? == member.digest_of(&confirmation.file)?;
            is_held.then_some(confirmation)
        });
        let confirmation = confirmations
            .min_by_key(|confirmation| confirmation.lag)
            .ok_or_else(|| format!("no member confirms that {name} is current"))?;

        // The cluster may have changed since the listing, so add its age. `lag_max` is the highest
        // lag that occurs while the nodes write their snapshots as usual.
        let lag = confirmation.lag.saturating_add(elapsed.as_secs());
        if lag > confirmation.lag_max {
            return Err(format!(
                "{name} lacks changes from the last {}",
                display_seconds(lag)
            ));
        }
        Ok(Success {
            newest: name.clone(),
            lag,
            keys_elsewhere: listing.keys_elsewhere,
        })
    }

    /// Copies the listed files that the folder lacks, newest first. Fails only if the folder can't
    /// be read or written. Failed downloads are noted in `copy_errors` and `has_missed_file`.
    async fn copy_missing(
        &mut self,
        source: &BackupSource,
        copies: &mut Copies<'_>,
    ) -> Result<(), BackupError> {
        self.copy_errors.clear();
        self.has_missed_file = false;

        for (local_name, holders) in listed_files(&source.listing).into_iter().rev() {
            let content = holders
                .iter()
                .find_map(|(member, _)| member.digest_of(local_name.unmarked()));
            if !copies.needs(&local_name, content) {
                continue;
            }

            // Try each member that has the file, until one download succeeds.
            let mut result = Ok(());
            for (member, file) in holders {
                result = self
                    .download(source, member, file, &local_name, copies)
                    .await?;
                if result.is_ok() {
                    break;
                }
            }

            match result {
                Ok(()) => {}
                Err(error) if error.status() == Some(404) => self.has_missed_file = true,
                Err(error) => {
                    let name = &local_name.name;
                    self.copy_errors
                        .push(format!("failed to copy {name}: {error}"));
                    // The node doesn't respond. Leave the remaining files for the next attempt,
                    // instead of waiting for a timeout for each of them.
                    if matches!(error, ClientError::Connection { .. }) {
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Fetches `file` from `member`, and stores it as `local_name`. The outer error means that the
    /// folder can't be written. The inner error means that the download has failed, so that the
    /// caller can try another member.
    async fn download(
        &mut self,
        source: &BackupSource,
        member: &MemberSnapshots,
        file: &SnapshotFile,
        local_name: &SnapshotName,
        copies: &mut Copies<'_>,
    ) -> Result<Result<(), ClientError>, BackupError> {
        let path = self.folder.join(&local_name.name);
        let mut output = copy::start(&path, file.bytes, &source.listing.members)?;
        let size_mismatch =
            || ClientError::InvalidResponse("the size differs from the listing".into());

        let mut remaining_bytes = file.bytes;
        let mut write_result = Ok(());
        let mut digest = Sha256::new();
        let write = async |chunk: &[u8]| {
            remaining_bytes = remaining_bytes
                .checked_sub(chunk.len() as u64)
                .ok_or_else(size_mismatch)?;
            digest.update(chunk);
            write_result = output.write_all(chunk);
            if write_result.is_err() {
                // The callback can stop the download only with a `ClientError`. This one is never
                // shown, because `write_result` is checked first.
                return Err(size_mismatch());
            }
            Ok(())
        };
        let fetch_result = self
            .client
            .fetch_backup(source, &member.name, &file.name, write)
            .await;
        write_result.map_err(files::failed("write", &path))?;

        match fetch_result {
            Ok(bytes) if bytes == file.bytes => {}
            Ok(_) => return Ok(Err(size_mismatch())),
            Err(error) => return Ok(Err(error)),
        }

        let received = IndexedFile {
            sha256: hex::encode(digest.finalize()),
            content: member.digest_of(local_name.unmarked()).map(str::to_owned),
            is_superseded: false,
        };
        copies.make_way(local_name, &received)?;
        // The file is not new if another job has stored it, or if only its entry was missing.
        let is_new = copy::finish(output)?;
        copies.add(local_name.clone(), received)?;
        if is_new {
            self.note_added(&local_name.name);
        }

        if local_name.state == SnapshotState::LostKeys {
            (self.report)(Event::Warning(format!(
                "{} has keys that the cluster has lost; see 'Scheduled snapshots' in \
                 operate/backup.md",
                local_name.name
            )));
        }
        Ok(Ok(()))
    }

    /// Adds a file with the names of the cluster's named admins and essential keys
    /// (`keswick_state_machine::EssentialMark`), if they have changed. Snapshots include neither,
    /// so a restore needs this record.
    fn record_names(&mut self, listing: &BackupListing) -> Result<(), BackupError> {
        let Some(current) = &listing.names else {
            return Ok(());
        };
        let folder = Folder::read(self.folder)?;
        let Some((name, text)) = names::next_record(&folder, &listing.cluster_id, current)? else {
            return Ok(());
        };

        let path = self.folder.join(&name);
        let mut output = copy::start(&path, text.len() as u64, &listing.members)?;
        output
            .write_all(text.as_bytes())
            .map_err(files::failed("write", &path))?;
        // The file is not new if another job has stored it in the meantime.
        let is_new = copy::finish(output)?;
        if is_new {
            self.note_added(&name);
        }
        Ok(())
    }

    /// Notes the new file `name` in `added`, and reports it.
    fn note_added(&mut self, name: &str) {
        (self.report)(Event::Added(name.to_owned()));
        self.added.push(name.to_owned());
    }
}

/// Returns the name that each listed file gets in the folder, oldest first, with the members that
/// list the file.
fn listed_files(
    listing: &BackupListing,
) -> BTreeMap<SnapshotName, Vec<(&MemberSnapshots, &SnapshotFile)>> {
    let mut listed = BTreeMap::<_, Vec<_>>::new();
    for member in &listing.members {
        for file in member.files.iter().filter(|file| file.bytes > 0) {
            // The name of the copy includes the file's state, such as lost keys. Take the state
            // from the listing, because objects in a bucket are not renamed when it changes.
            let name = SnapshotName::parse(&file.name).map(|name| name.marked(file.state));
            if let Some(name) = name.filter(|name| name.cluster == listing.cluster_id) {
                listed.entry(name).or_default().push((member, file));
            }
        }
    }

    // Prefer a member that knows the content.
    for (name, holders) in &mut listed {
        holders.sort_by_key(|(member, _)| member.digest_of(name.unmarked()).is_none());
    }
    listed
}

/// Returns the problems of the members, each after a semicolon.
fn member_errors(listing: &BackupListing) -> String {
    let mut text = String::new();
    for member in listing
        .members
        .iter()
        .filter(|member| !member.error.is_empty())
    {
        let _ = write!(text, "; {}: {}", member.name, member.error);
    }
    escape_for_display(&text).into_owned()
}

fn incomplete(reason: &str) -> BackupError {
    BackupError::Refused(format!("the backup is not complete: {reason}"))
}
