//! Decides which of a cluster's snapshots the folder needs, and keeps the folder's index.
//!
//! The job can't open a snapshot. It relies on the digests of the contents that members report, and
//! on their verdicts. If a member reports a file as superseded
//! (`keswick_cluster::snapshot::schedule::retention`), the later file that it was compared with is
//! copied too, and needs a verdict of its own. So the last file before a loss never has one, and is
//! never pruned.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use keswick_base::clock::Timestamp;
use keswick_base::os::files;
use keswick_base::os::output_file::rename_without_replacing;
use keswick_wire::backup::BackupListing;
use keswick_wire::diagnosis::SnapshotState;

use crate::copy;
use crate::directory_file::Newest;
use crate::error::BackupError;
use crate::event::{Event, Report};
use crate::folder::{DAMAGED_SUFFIX, Folder, SnapshotName};
use crate::index::{Index, IndexedFile, certificate_digests};

/// The copies of one cluster's snapshots.
pub(crate) struct Copies<'a> {
    folder: &'a Path,
    report: Report<'a>,
    pub(crate) cluster: String,
    /// The files that exist.
    names: BTreeSet<SnapshotName>,
    /// The superseded files that were deleted. They are not fetched again.
    pruned: BTreeSet<SnapshotName>,
    index: Index,
    /// The index as it is on the disk.
    stored: Index,
}

impl<'a> Copies<'a> {
    /// Reads what `folder` has of `cluster`. Sets damaged files aside until the newest is intact.
    pub(crate) fn read(
        folder: &'a Path,
        cluster: &str,
        report: Report<'a>,
    ) -> Result<Self, BackupError> {
        // Read the index first. Another job adds a file before its entry.
        let index = Index::read(folder, cluster, |text| report(Event::Warning(text)))?;
        let mut copies = Self {
            folder,
            report,
            cluster: cluster.to_owned(),
            names: Folder::read(folder)?
                .snapshots_of(cluster)
                .cloned()
                .collect(),
            pruned: BTreeSet::new(),
            stored: index.clone(),
            index,
        };

        while let Some(newest) = copies.newest().cloned()
            && let Some(file) = copies.index.files.get(&newest.name)
            && !file.is_intact(&folder.join(&newest.name))?
        {
            copies.set_aside(&newest)?;
        }

        let newest = copies.newest().cloned();
        copies
            .index
            .files
            .retain(|name, file| match SnapshotName::parse(name) {
                Some(name) if copies.names.contains(&name) => true,
                Some(name) if file.is_superseded && Some(&name) < newest.as_ref() => {
                    copies.pruned.insert(name)
                }
                _ => false,
            });
        Ok(copies)
    }

    /// Returns the newest file without a state suffix.
    pub(crate) fn newest(&self) -> Option<&SnapshotName> {
        self.names.iter().rfind(|name| !name.state.is_kept())
    }

    /// Returns the digest of the content of the file `name`, if it is known.
    pub(crate) fn content_of(&self, name: &SnapshotName) -> Option<&str> {
        self.index.files.get(&name.name)?.content.as_deref()
    }

    /// Returns whether to fetch the listed file `name`, whose content has the digest `content`.
    pub(crate) fn needs(&self, name: &SnapshotName, content: Option<&str>) -> bool {
        if self.names.contains(name) {
            // Only another download shows whether a file without an entry is intact.
            let lacks_entry = self
                .index
                .files
                .get(&name.name)
                .is_none_or(|file| file.content.is_none() && content.is_some());
            return lacks_entry && !name.state.is_kept();
        }
        if name.state.is_kept() || content.is_none() {
            return !self.pruned.contains(name);
        }

        let sets = [&self.names, &self.pruned];
        let before = sets
            .iter()
            .filter_map(|set| set.range(..=name).next_back())
            .max();
        let after = sets.iter().filter_map(|set| set.range(name..).next()).min();
        let is_equal =
            |other: &SnapshotName| !other.state.is_kept() && self.content_of(other) == content;
        !before.into_iter().chain(after).any(is_equal)
    }

    /// Sets an existing file `name` aside, unless it equals the `received` one.
    pub(crate) fn make_way(
        &mut self,
        name: &SnapshotName,
        received: &IndexedFile,
    ) -> Result<(), BackupError> {
        let path = self.folder.join(&name.name);
        if files::exists(&path)? && !received.is_intact(&path)? {
            self.set_aside(name)?;
        }
        Ok(())
    }

    /// Records a file that the folder now has.
    pub(crate) fn add(&mut self, name: SnapshotName, file: IndexedFile) -> Result<(), BackupError> {
        self.index.files.insert(name.name.clone(), file);
        self.names.insert(name);
        self.store()
    }

    /// Records that a member confirms the `newest` file, the settings of the cluster, the trusted
    /// certificates in `ca_file`, and the newest directory file.
    pub(crate) fn confirm(
        &mut self,
        newest: &str,
        listing: &BackupListing,
        ca_file: Option<&Path>,
    ) -> Result<(), BackupError> {
        self.index.confirmed = Some(newest.to_owned());
        // Keep only the hour, so that a quiet cluster's index is not written every minute.
        self.index.confirmed_hour = Some(Timestamp::now().seconds / 3600 * 3600);
        self.index.settings.clone_from(&listing.settings);
        self.index.directory = Newest::in_folder(self.folder, &self.cluster)?.map(|file| file.stem);
        if let Some(file) = ca_file {
            self.index.trusted = certificate_digests(file);
        }
        self.store()
    }

    /// Records the verdicts of `listing`, and marks the files that can get none any more. The
    /// folder must have the content of each listed file.
    pub(crate) fn review(&mut self, listing: &BackupListing) -> Result<(), BackupError> {
        let mut superseded_at = BTreeMap::new();
        let mut listed = BTreeSet::new();
        for member in &listing.members {
            for content in &member.contents {
                let latest = superseded_at.entry(&*content.digest).or_default();
                *latest = content.superseded_at.max(*latest);
            }
            listed.extend(
                member
                    .files
                    .iter()
                    .filter_map(|file| member.digest_of(&file.name)),
            );
        }
        let knows_all_files = listing.members.iter().all(|member| {
            member.error.is_empty() && (member.files.is_empty() || !member.contents.is_empty())
        });

        let older = self
            .names
            .iter()
            .rev()
            .filter(|name| !name.state.is_kept())
            .skip(1);
        for name in older.cloned().collect::<Vec<_>>() {
            let file = self.index.files.get_mut(&name.name);
            let Some(IndexedFile {
                content: Some(content),
                is_superseded,
                ..
            }) = file
            else {
                continue;
            };

            // The state can return to an earlier content, so a verdict holds only for older files.
            *is_superseded |= superseded_at.get(&**content).copied().flatten() > Some(name.time);
            if !*is_superseded && knows_all_files && !listed.contains(&**content) {
                self.mark(&name)?;
            }
        }

        for name in &self.pruned {
            if self
                .content_of(name)
                .is_none_or(|content| !listed.contains(content))
                && knows_all_files
            {
                self.index.files.remove(&name.name);
            }
        }
        self.store()
    }

    /// Marks the file `name` as unverified, unless the folder also has it with a state suffix.
    fn mark(&mut self, name: &SnapshotName) -> Result<(), BackupError> {
        let [marked, lost] = [SnapshotState::Unverified, SnapshotState::LostKeys]
            .map(|state| name.clone().marked(state));
        if self.names.contains(&marked) || self.names.contains(&lost) {
            return Ok(());
        }

        if let Some(file) = self.rename(name, &marked.name)? {
            self.index.files.insert(marked.name.clone(), file);
        }
        (self.report)(Event::Warning(format!(
            "'{}' may have the last copy of a key, because the cluster has never compared it with \
             a later snapshot, as after the loss of a node. It is kept, and needs no action unless \
             a key is missing: then run 'kes cluster snapshot merge --dry-run FILE'",
            self.folder.join(&marked.name).display()
        )));
        self.names.insert(marked);
        Ok(())
    }

    fn set_aside(&mut self, name: &SnapshotName) -> Result<(), BackupError> {
        let aside = format!("{}.{}{DAMAGED_SUFFIX}", name.name, Timestamp::now().seconds);
        self.rename(name, &aside)?;

        (self.report)(Event::Warning(format!(
            "the copy of {} is damaged, and is now called '{aside}'; check the disk",
            name.name
        )));
        Ok(())
    }

    /// Renames the file `name`, and returns its former entry in the index.
    fn rename(
        &mut self,
        name: &SnapshotName,
        new_name: &str,
    ) -> Result<Option<IndexedFile>, BackupError> {
        let path = self.folder.join(&name.name);
        match rename_without_replacing(&path, &self.folder.join(new_name)) {
            // Another job has been faster.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => result.map_err(files::failed("rename", &path))?,
        }
        self.names.remove(name);
        Ok(self.index.files.remove(&name.name))
    }

    fn store(&mut self) -> Result<(), BackupError> {
        if self.index != self.stored {
            let text = serde_json::to_string_pretty(&self.index)? + "\n";
            copy::replace(
                &self.folder.join(Index::name(&self.cluster)),
                text.as_bytes(),
            )?;
            self.stored.clone_from(&self.index);
        }
        Ok(())
    }
}
