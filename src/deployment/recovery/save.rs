//! Writes directory files, and finds out whether the backup folder has the current directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use age::Encryptor;
use age::x25519::Recipient;
use keswick_backup_folder::directory_file::{
    ENCRYPTED_SUFFIX, Newest, SUMMARY_SUFFIX, Summary, next_stem,
};
use keswick_backup_folder::folder::is_cluster_id;
use keswick_backup_folder::index::certificate_digests;
use keswick_backup_folder::job::EXPECTS_DIRECTORY;
use keswick_base::clock::Timestamp;
use keswick_base::os::files;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_client::Client;
use keswick_diagnosis::{Finding, Severity};

use super::contents::{ACCESS_FOLDERS, Contents, check_no_copies};
use super::{KEY_FILE, RECORD_FILE, Record};
use crate::DeploymentError;
use crate::directory::deployed::Deployed;
use crate::directory::node_config::NodeConfig;
use crate::directory::running_cluster::{RunningCluster, UnknownCluster};
use crate::directory::{DEFAULT_DIRECTORY, refused, root_key_archive};
use crate::environment_file::SERVER_CERTIFICATES;
use crate::grant::variable_files::SERVICE_FILE;
use crate::restore::settings::{cluster_id_of, digests_of};
use crate::written_environment::WrittenEnvironment;

pub(crate) const GET_CURRENT_DIRECTORY: &str = "Get the current one in an empty folder, with 'kes \
    init --from FOLDER --recovery-key - --running'; see 'An outdated directory' in \
    deploy/cluster.md";

const SAVE_DIRECTORY: &str = "run deploy.yml with all backup machines. Without a playbook, see \
    'The recovery key' in operate/backup.md";

/// How long a confirmation of the stored key permits a new backup folder.
const CONFIRMATION_SECONDS: i64 = 24 * 3600;

/// Number of stems that a directory remembers.
const KNOWN_FILES_MAX: usize = 10_000;

/// A directory file and its summary, before they are written.
pub(crate) struct NewFile {
    pub(crate) stem: String,
    /// The name and the content of both files, in the order in which they must be written.
    pub(crate) files: [(String, Vec<u8>); 2],
    /// What the operator should know about the file.
    pub(crate) notes: Vec<String>,
}

/// The present state of a directory that has a recovery key and a cluster ID.
pub struct Current<'a> {
    directory: &'a Path,
    /// ID of the directory's cluster.
    pub cluster: String,
    record: Record,
    contents: Contents,
    /// IDs of the root keys whose plain text was left out.
    protected_keys: BTreeSet<String>,
    digest: String,
}

impl<'a> Current<'a> {
    /// Reads `directory`. Returns `None` if it has no recovery key, or no cluster ID.
    pub(crate) fn read(directory: &'a Path) -> Result<Option<Self>, DeploymentError> {
        let record = Record::read(directory)?;
        let Some(recipient) = record.recipient() else {
            return Ok(None);
        };
        let nodes = NodeConfig::read_all(directory)?;
        let Some(cluster) = cluster_id_of(&nodes).filter(|id| is_cluster_id(id)) else {
            return Ok(None);
        };

        check_no_copies(&nodes)?;
        let (contents, protected_keys) = Contents::read(directory)?;
        if !record.saved_root_keys.is_empty() {
            contents.check_has_root_keys()?;
        }

        // A grant's `env` has the paths of one admin's machine.
        let compared = contents.0.iter().filter(|(path, _)| !path.ends_with("env"));
        let digests = compared.map(|(path, content)| (path, files::digest(content.expose())));
        let digests = digests.collect::<BTreeMap<_, _>>();
        let text = serde_json::to_vec(&(recipient, record.recipient.is_some(), digests))?;

        Ok(Some(Self {
            digest: files::digest(SecretBytes::new(text).expose()),
            directory,
            cluster,
            record,
            contents,
            protected_keys,
        }))
    }

    /// Works like `read`, after it has archived the nodes' root keys, and has added
    /// [`EXPECTS_DIRECTORY`] to the variables of the backup job.
    pub fn prepare(directory: &'a Path) -> Result<Option<Self>, DeploymentError> {
        let Some(current) = Self::read(directory)? else {
            return Ok(None);
        };
        for file in current.contents.current_key_files() {
            root_key_archive::add(directory, &file)?;
        }

        let access = directory.join("..").join(ACCESS_FOLDERS[0]);
        for (name, prefix) in [(SERVICE_FILE, ""), ("env", "export ")] {
            let file = WrittenEnvironment::read(&access.join(name))?;
            if !file.is_empty() && file.value(EXPECTS_DIRECTORY).is_none() {
                let old = file.0.expose().trim_end();
                let new = [old, "\n", prefix, EXPECTS_DIRECTORY, "=true\n"].concat();
                files::rewrite(&access.join(name), SecretString::new(new).expose())?;
            }
        }
        Self::read(directory)
    }

    /// Works like [`Self::prepare`] for the backup job of `cluster`. Returns `None` unless
    /// `directory` has a recovery key, and is the one from which that cluster runs. Playbooks save
    /// the directories that they deploy.
    pub fn of_job(directory: &'a Path, cluster: &str) -> Result<Option<Self>, DeploymentError> {
        let has_key = directory.is_dir() && Record::read(directory)?.recipient().is_some();
        if !has_key || !Deployed::read(directory)?.nodes.is_empty() {
            return Ok(None);
        }
        match cluster_id_of(&NodeConfig::read_all(directory)?) {
            Some(id) if id == cluster => Self::prepare(directory),
            Some(_) => Ok(None),
            None => Err(refused(
                "it lacks the cluster's ID; run 'kes cluster save-id'",
            )),
        }
    }

    /// Returns whether `newest` is intact, and has this state of the directory.
    pub(crate) fn equals(&self, newest: &Newest) -> bool {
        let summary = newest.summary.as_ref();
        summary.is_some_and(|summary| summary.content == self.digest)
    }

    /// Returns whether the directory has a root key that its last saved file lacks.
    pub(crate) fn has_unsaved_root_key(&self) -> bool {
        !self
            .contents
            .root_key_ids()
            .is_subset(&self.record.saved_root_keys)
    }

    /// Records that all backup folders have this state of the directory, in the file `stem`.
    pub(crate) fn record_saved(&self, stem: &str) -> Result<(), DeploymentError> {
        self.record_partly_saved(stem)?;
        Record::edit(self.directory, |record| {
            record.saved.clone_from(&self.digest);
        })
    }

    /// Works like `record_saved` if a backup machine was left out, which keeps the warning.
    pub(crate) fn record_partly_saved(&self, stem: &str) -> Result<(), DeploymentError> {
        add_known_file(self.directory, stem)?;
        Record::edit(self.directory, |record| {
            record.saved_root_keys = self.contents.root_key_ids();
            record.confirmed_at = None;
        })
    }

    /// Encrypts the directory, under a name that is later than those of the `newest` files. Must be
    /// called on a runtime.
    pub(crate) fn encrypt(&self, newest: &[&Newest]) -> Result<NewFile, DeploymentError> {
        let stems = newest.iter().map(|file| &file.stem);
        let mut known_files = self.record.known_files.clone();
        let stem = next_stem(&self.cluster, stems.chain(&known_files).map(String::as_str));
        known_files.push(stem.clone());

        // The packed record has no recipient, because the holder of a stolen key must not learn
        // that of its successor.
        let record = serde_json::to_vec(&Record {
            known_files,
            ..Record::default()
        })?;
        let encrypted = self.pack(&record).map_err(|error| {
            DeploymentError::Refused(format!("failed to encrypt the directory: {error}"))
        })?;

        let all_settings = digests_of(&NodeConfig::read_all(self.directory)?);
        let mut settings = all_settings.iter().cloned().collect::<BTreeMap<_, _>>();
        for (name, digest) in &all_settings {
            settings.retain(|other, value| other != name || value == digest);
        }
        let summary = serde_json::to_vec_pretty(&Summary {
            sha256: files::digest(&encrypted),
            content: self.digest.clone(),
            is_confirmed: self.record.recipient.is_some(),
            root_keys: self.contents.root_key_ids(),
            settings,
            trusted: certificate_digests(&self.directory.join(SERVER_CERTIFICATES)),
        })?;

        let left_out = self.protected_keys.iter().map(|id| {
            format!(
                "the backup leaves out the plain text of root key {id}. If it has had that text \
                 before, replace the recovery key, and destroy the former one"
            )
        });
        Ok(NewFile {
            files: [
                (format!("{stem}{ENCRYPTED_SUFFIX}"), encrypted),
                (format!("{stem}{SUMMARY_SUFFIX}"), summary),
            ],
            notes: left_out.chain(self.contents.reminder()).collect(),
            stem,
        })
    }

    /// Returns an encrypted tar file with the contents, and with `record`.
    fn pack(&self, record: &[u8]) -> io::Result<Vec<u8>> {
        let recipient = self.record.recipient().unwrap_or_default();
        let recipient = recipient.parse::<Recipient>().map_err(io::Error::other)?;
        let encryptor = Encryptor::with_recipients([&recipient as _].into_iter());
        let output = encryptor
            .map_err(io::Error::other)?
            .wrap_output(Vec::new())?;

        let mut archive = tar::Builder::new(output);
        let record_path = Path::new(DEFAULT_DIRECTORY).join(RECORD_FILE);
        let entries = self.contents.0.iter();
        let entries = entries.map(|(path, content)| (path, content.expose()));
        for (path, content) in entries.chain([(&record_path, record)]) {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o600);
            header.set_size(content.len() as u64);
            header.set_mtime(Timestamp::now().seconds.try_into().unwrap_or(0));
            archive.append_data(&mut header, path, content)?;
        }
        archive.into_inner()?.finish()
    }

    /// Writes the directory to a local `folder`, unless that has it. Returns the names of the new
    /// files. Fails if the directory is outdated, unless `force` is set. Must be called on a
    /// runtime.
    pub fn save_to(
        &self,
        folder: &Path,
        force: bool,
        notes: &mut Vec<String>,
    ) -> Result<Vec<String>, DeploymentError> {
        let newest = Newest::in_folder(folder, &self.cluster)?;
        match &newest {
            Some(file) if self.equals(file) => {
                return self.record_saved(&file.stem).map(|()| Vec::new());
            }
            Some(file) if !force => {
                let command = "run 'kes backup --only-directory --force FOLDER'";
                check_is_known(self.directory, file, command)?;
            }
            _ => {}
        }

        let new = self.encrypt(newest.as_ref().as_slice())?;
        add_known_file(self.directory, &new.stem)?;
        for (name, content) in &new.files {
            files::write_private(&folder.join(name), content, /* replace */ false)?;
        }
        self.record_saved(&new.stem)?;
        notes.extend(new.notes);
        Ok(new.files.map(|(name, _)| name).into())
    }
}

/// Records that `directory` writes the file `stem`, or comes from it.
pub(crate) fn add_known_file(directory: &Path, stem: &str) -> Result<(), DeploymentError> {
    Record::edit(directory, |Record { known_files, .. }| {
        if known_files.iter().all(|known| known != stem) {
            known_files.push(stem.to_owned());
            known_files.drain(..known_files.len().saturating_sub(KNOWN_FILES_MAX));
        }
    })
}

/// Fails if another copy of `directory` has written the `newest` file. `way_out` overrides that.
pub(crate) fn check_is_known(
    directory: &Path,
    newest: &Newest,
    way_out: &str,
) -> Result<(), DeploymentError> {
    if Record::read(directory)?.known_files.contains(&newest.stem) {
        return Ok(());
    }
    Err(refused(&format!(
        "'{}' is outdated: another copy of it has written {}{ENCRYPTED_SUFFIX} to the backup \
         folder. {GET_CURRENT_DIRECTORY}. Only to discard that copy's changes, {way_out}",
        directory.display(),
        newest.stem
    )))
}

/// Fails if the backup folder that `directory` has written to is lost, until the operator confirms
/// the stored key. Nothing else shows that another copy of the directory has not replaced the key.
pub(crate) fn check_may_start_folder(directory: &Path) -> Result<(), DeploymentError> {
    let record = Record::read(directory)?;
    let is_recent = |time| Timestamp::now().seconds - time < CONFIRMATION_SECONDS;
    if record.saved.is_empty() || record.confirmed_at.is_some_and(is_recent) {
        return Ok(());
    }
    Err(refused(
        "the backup folder is new. To check that your stored recovery key will open it, run 'kes \
         recovery-key confirm', and repeat this",
    ))
}

/// Fails if `directory` has a recovery key that could not restore a snapshot with one of the
/// `root_keys`, which are IDs. `way_out` overrides that.
pub fn check_root_keys(
    directory: &Path,
    root_keys: &[String],
    way_out: &str,
) -> Result<(), DeploymentError> {
    let record = Record::read(directory)?;
    let is_missing = |id: &&String| !record.saved_root_keys.contains(*id);
    match root_keys.iter().find(is_missing) {
        Some(id) if record.recipient().is_some() => Err(DeploymentError::Refused(format!(
            "the backup folder lacks root key {id}, so the recovery key could not restore new \
             snapshots. Put the key into the nodes' folders in '{}', and {SAVE_DIRECTORY}. In an \
             emergency, add '{way_out}'",
            directory.display()
        ))),
        _ => Ok(()),
    }
}

/// Fails if `directory` has a recovery key that could not restore its cluster after a rotation to
/// the root key that the nodes of `client` prefer.
pub async fn check_next_root_key(directory: &Path, client: &Client) -> Result<(), DeploymentError> {
    if Record::read(directory)?.recipient().is_none() {
        return Ok(());
    }

    let cluster = match RunningCluster::query(client, &NodeConfig::read_all(directory)?).await {
        Err(UnknownCluster::Other) => return Ok(()),
        result => result.map_err(|reason| refused(&reason.to_string()))?,
    };
    let preferred_keys = cluster.reports.values().filter_map(|report| {
        let secrets = report.cluster.as_ref()?.secrets.as_ref()?;
        secrets.root_keys.loaded.first().cloned()
    });
    check_root_keys(directory, &preferred_keys.collect::<Vec<_>>(), "--force")
}

/// Fails if the next directory file would give a new root key to a recovery key that is being
/// replaced, and so may be stolen.
pub(crate) fn check_no_replacement(directory: &Path) -> Result<(), DeploymentError> {
    let record = Record::read(directory)?;
    if record.recipient.is_some() && record.unconfirmed.is_some() {
        return Err(refused(
            "the former recovery key would open the new root key; first run 'kes recovery-key \
             confirm'",
        ));
    }
    Ok(())
}

/// Returns whether the recovery key restores `directory` as it is now. With `has_bucket`, the
/// snapshots are in a bucket, which needs no such key.
pub fn finding(directory: &Path, has_bucket: bool) -> Result<Finding, DeploymentError> {
    let record = Record::read(directory)?;
    let name = directory.display();
    let finding = if record.unconfirmed.is_some() {
        let message = "the recovery key was not confirmed, so it may not be stored";
        let action = format!(
            "store the line in '{}', run 'kes recovery-key confirm', and deploy",
            directory.join(KEY_FILE).display()
        );
        Finding::new(
            Severity::Warning,
            "recovery_key_unconfirmed",
            message,
            action,
        )
    } else if record.recipient.is_some() {
        if Current::read(directory)?.is_some_and(|current| current.digest == record.saved) {
            let message = format!("the backup folder has the current '{name}'");
            let action = "check your stored recovery key with 'kes backup --check'";
            return Ok(Finding::new(Severity::Note, "recovery_key", message, action).routine());
        }
        let message = format!("a backup folder lacks the latest changes of '{name}'");
        Finding::new(
            Severity::Warning,
            "directory_not_saved",
            message,
            SAVE_DIRECTORY,
        )
    } else {
        let message = format!("there is no recovery key, so a restore needs your copy of '{name}'");
        let action = "run 'kes recovery-key new'";
        Finding {
            is_routine: has_bucket || NodeConfig::read_all(directory)?[0].runs_on_this_machine()?,
            ..Finding::new(Severity::Note, "recovery_key_missing", message, action)
        }
    };
    Ok(finding)
}
