//! `kes kv import-vault`, which copies secrets from a KV engine into a cluster.
//!
//! The command keeps no state: each secret is created in one step, and a repeated run compares the
//! secrets that exist.
//!
//! The secrets come from a key-value (KV) engine of the
//! [source server](crate::vault_source::Source), under a
//! [KV mount](keswick_base::secret_path::SecretPath). Neither a deleted nor a destroyed version of
//! a secret can be read there.

use std::collections::BTreeSet;

use keswick_base::clock::Timestamp;
use keswick_base::limits::{ENCODED_BYTES_MAX, KEY_VERSIONS_MAX};
use keswick_base::secret::SecretString;
use keswick_base::secret_path::{InvalidSecretPath, SecretPath, is_valid_folder};
use keswick_base::text::quoting::quote;
use keswick_client::unchecked::Unchecked;
use keswick_client::{Client, ClientError};
use keswick_http_client::RemoteError;
use keswick_providers::vault::{KvMetadata, KvSettings, KvSource, KvVersionMetadata};
use keswick_wire::kv::{ListedSecret, ListingKind};

use super::args::KvImportArgs;
use super::parse_prefix;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure as _};
use crate::terminal::output::{print_labeled_error, print_note};
use crate::unchecked::print_notice;
use crate::vault_source::{CopyError, CopyOutcome, CopyResult, copy_all, note_only_in_cluster};

const COMMAND: &str = "kes kv import-vault";

/// Runs `kes kv import-vault`.
pub(super) async fn run(args: &KvImportArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new(COMMAND, &args.common.rest);
    let prefix = parse_prefix(arguments.optional());
    arguments.finish()?;
    let mount = match &args.mount[..] {
        [mount] if is_valid_folder(mount.trim_matches('/')) => mount.trim_matches('/'),
        _ => return Err(arguments.usage("specify one mount, such as '--mount secret'")),
    };

    let source = KvSource(args.source.read(COMMAND)?.open(mount)?);
    source
        .check_version()
        .await
        .map_err(|error| Failure::Refused(format!("source: {error}")))?;

    let cluster = connect::connect(&args.common.connection)?.client;
    let served_mounts = cluster.kv_mounts().await.or_failure("cluster: ")?;
    if !served_mounts.iter().any(|other| other == mount) {
        let warning = format!("clients need '{mount}' in 'transit.kv_mount' of all nodes");
        print_labeled_error("WARNING:", &warning);
    }

    // The Vault token may lack the right to read the mount's settings. They are only needed for a
    // warning, so continue without them.
    match source.settings().await {
        Ok(settings) => warn_of_settings(mount, &settings),
        Err(error) => {
            print_notice(Unchecked::Unavailable(error.to_string()).notice("the mount's settings"));
        }
    }

    let removed = if args.source.include_removed {
        Vec::new()
    } else {
        removed_secrets(&cluster, &format!("{mount}/{prefix}"))
            .await
            .or_failure("cluster: ")?
    };

    let copier = Copier {
        removed,
        source,
        cluster,
        mount,
        args,
    };
    let paths = copier.paths(prefix).await?;
    copier.note_secrets_deleted_at_source(prefix, &paths).await;

    let copies = paths
        .iter()
        .map(|path| (format!("{mount}/{path}"), copier.copy(path)));
    copy_all("Secret", args.common.json, copies).await
}

/// Returns the cluster's removed secrets with `prefix` whose path has no current secret.
async fn removed_secrets(cluster: &Client, prefix: &str) -> Result<Vec<ListedSecret>, ClientError> {
    let removed = cluster.list_secrets(ListingKind::Removed, prefix).await?;
    let mut removed = removed.secrets;
    if !removed.is_empty() {
        let current = cluster.list_secrets(ListingKind::Current, prefix).await?;
        let paths: BTreeSet<_> = current.secrets.iter().map(|secret| &secret.path).collect();
        removed.retain(|secret| !paths.contains(&secret.path));
    }
    Ok(removed)
}

/// Fails if one of the `removed` secrets has the `path`. It counts as a copy of the source server's
/// secret if both have the same creation time for its highest version, which an import keeps.
fn check_not_removed(
    removed: &[ListedSecret],
    path: &str,
    source: &KvMetadata,
) -> Result<(), CopyError> {
    let mut result = Ok(());
    for secret in removed.iter().filter(|secret| secret.path == path) {
        let version = source.versions.get(&secret.version);
        let created = version.and_then(|version| Timestamp::parse_rfc3339(&version.created_time));
        if created == Timestamp::parse_rfc3339(&secret.written_at) {
            return Err(CopyError::Removed);
        }

        let reason = "the cluster has removed a different or changed secret with this path; add \
                      --include-removed to copy the source's";
        result = Err(CopyError::Single(reason.to_owned()));
    }
    result
}

/// The versions of one secret at the source server.
struct SourceVersions {
    /// Creation time of each version, and its JSON if it is readable.
    versions: Vec<(Timestamp, Option<SecretString>)>,
    /// Number of the first version that is deleted but can be undeleted, if there is one.
    first_deleted: Option<u32>,
}

/// The two sides of a copy, and its options.
struct Copier<'a> {
    source: KvSource,
    cluster: Client,
    mount: &'a str,
    /// The removed secrets that keep their paths from being copied.
    removed: Vec<ListedSecret>,
    args: &'a KvImportArgs,
}

impl Copier<'_> {
    /// Walks the source server, and returns the sorted paths below the mount that start with
    /// `prefix`.
    ///
    /// These are the paths of secrets, with one exception: if a folder can't be listed, the result
    /// has the path of the folder itself (see [`is_folder`]). The folder thus gets a failed entry
    /// in the report, like a secret that can't be copied, and the other secrets are still copied.
    async fn paths(&self, prefix: &str) -> Result<Vec<String>, Failure> {
        // The prefix may end within a name, so start at the folder up to its last slash.
        let top_folder = prefix.trim_end_matches(|char| char != '/');
        let mut folders = vec![top_folder.to_owned()];
        let mut paths = Vec::new();

        while let Some(folder) = folders.pop() {
            let entries = match self.list(&folder).await {
                Ok(entries) => entries,
                Err(CopyError::Single(_) | CopyError::Removed) => {
                    paths.push(folder);
                    continue;
                }
                Err(CopyError::Server(reason)) => return Err(Failure::Refused(reason)),
            };

            let entry_paths = entries.iter().map(|entry| format!("{folder}{entry}"));
            for path in entry_paths.filter(|path| path.starts_with(prefix)) {
                // An empty entry yields the folder itself, which must not be walked again.
                if path.ends_with('/') && path != folder {
                    folders.push(path);
                } else {
                    paths.push(path);
                }
            }
        }

        if paths.is_empty() {
            let start = quote(&format!("{}/{prefix}", self.mount));
            let problem = format!("the source has no secrets that start with {start}");
            return Err(Failure::Refused(problem));
        }
        paths.sort();
        Ok(paths)
    }

    /// Returns the names in `folder` at the source server. Those of subfolders end with a slash.
    async fn list(&self, folder: &str) -> Result<Vec<String>, CopyError> {
        // Check that the folder can contain a valid secret, by parsing the path of a secret with
        // the dummy name `x`. Paths have a maximum length, so this also bounds the walk's depth.
        let shortest_path = format!("{}/{folder}x", self.mount);
        SecretPath::parse(&shortest_path)?;

        Ok(self.source.list(folder).await?)
    }

    /// Copies the secret at `path` below the mount, or compares it with its earlier copy.
    async fn copy(&self, path: &str) -> CopyResult {
        // `Self::paths` returns a folder only if its listing has failed, and doesn't keep the
        // error. Repeat the listing, so that the report shows why the folder was not copied.
        if is_folder(path) {
            self.list(path).await?;
        }

        let target = SecretPath::parse(&format!("{}/{path}", self.mount))?;
        let metadata = self.source.metadata(path).await?;
        check_not_removed(&self.removed, &target.to_string(), &metadata)?;
        warn_of_settings(&target.to_string(), &metadata.settings);
        if metadata.current_version == 0 {
            return Ok(CopyOutcome::skipped("it has no version"));
        }

        let SourceVersions {
            versions,
            first_deleted,
        } = self.read_versions(path, &metadata).await?;
        // A deleted version can't be read, so the copy would lose it for good. Only
        // `--skip-deleted` allows that.
        if !self.args.skip_deleted
            && let Some(number) = first_deleted
        {
            // Without any readable version, the whole secret counts as deleted, which is not a
            // failure.
            if versions.iter().all(|(_, json)| json.is_none()) {
                let reason = "it is deleted at the source; an earlier copy stays readable here";
                return Ok(CopyOutcome::skipped(reason));
            }
            return Err(CopyError::Single(format!(
                "version {number} is deleted; undelete it at the source, or give it up with \
                 --skip-deleted"
            )));
        }

        let versions = versions
            .iter()
            .map(|(time, json)| (*time, json.as_ref().map(SecretString::expose)))
            .collect::<Vec<_>>();

        let is_dry_run = self.args.dry_run;
        let existed = self
            .cluster
            .import_secret(&target, &versions, is_dry_run)
            .await?;
        let status = if existed {
            "already copied"
        } else if is_dry_run {
            "would be copied"
        } else {
            "copied"
        };

        let version_count = versions.len();
        let remark = match versions.iter().filter(|(_, json)| json.is_none()).count() {
            0 => None,
            count => Some(format!(
                "{count} of {version_count} versions are not readable at the source"
            )),
        };
        Ok(CopyOutcome { status, remark })
    }

    /// Reads all versions of the secret at `path` from the source server.
    async fn read_versions(
        &self,
        path: &str,
        metadata: &KvMetadata,
    ) -> Result<SourceVersions, CopyError> {
        let copy_error = |reason: &str| CopyError::Single(reason.to_owned());
        if metadata.current_version > KEY_VERSIONS_MAX {
            return Err(copy_error(&format!(
                "it has over {KEY_VERSIONS_MAX} versions"
            )));
        }

        let mut versions = Vec::new();
        let mut first_deleted = None;
        let mut bytes = 0;
        for number in 1..=metadata.current_version {
            // A version that the metadata no longer lists is treated like a destroyed one, with the
            // creation time of the secret. It keeps its place, so that later versions keep their
            // numbers.
            let version = metadata.versions.get(&number);
            let time = version.map_or(&metadata.created_time, |version| &version.created_time);
            let time = Timestamp::parse_rfc3339(time)
                .ok_or_else(|| copy_error("source: invalid creation time"))?;

            let json = match version.filter(|version| !version.destroyed) {
                Some(version) => {
                    let json = self.read(path, number, version).await?;
                    if json.is_none() && first_deleted.is_none() {
                        first_deleted = Some(number);
                    }
                    json
                }
                None => None,
            };

            bytes += json.as_ref().map_or(0, |json| json.expose().len());
            if bytes > ENCODED_BYTES_MAX {
                return Err(copy_error("its versions exceed the 1 MB of one import"));
            }
            versions.push((time, json));
        }

        Ok(SourceVersions {
            versions,
            first_deleted,
        })
    }

    /// Reads a version that is not destroyed. Returns `None` if it is deleted.
    async fn read(
        &self,
        path: &str,
        number: u32,
        version: &KvVersionMetadata,
    ) -> Result<Option<SecretString>, CopyError> {
        // The time of the deletion may be in the future, so try to read the version in any case.
        match self.source.read(path, number).await {
            Err(RemoteError::Refused { status: 404, .. }) if !version.deletion_time.is_empty() => {
                Ok(None)
            }
            json => Ok(Some(json?)),
        }
    }

    /// Prints a note about the cluster's secrets with `prefix` that are not among the sorted
    /// `paths` of the source server. Leaves out those below a folder that could not be listed,
    /// because the source server may still have them.
    async fn note_secrets_deleted_at_source(&self, prefix: &str, paths: &[String]) {
        let mount_prefix = format!("{}/", self.mount);
        let full_prefix = format!("{mount_prefix}{prefix}");
        let secrets = match self
            .cluster
            .list_secrets(ListingKind::Current, &full_prefix)
            .await
        {
            Ok(listing) => listing.secrets,
            Err(error) => {
                return print_note(&format!(
                    "not checked whether the source has deleted secrets that were copied earlier: \
                     {error}"
                ));
            }
        };

        let unlisted_folders = paths
            .iter()
            .filter(|path| is_folder(path))
            .collect::<Vec<_>>();
        let is_at_source = |path: &str| {
            paths
                .binary_search_by(|source_path| source_path.as_str().cmp(path))
                .is_ok()
                || unlisted_folders
                    .iter()
                    .any(|folder| path.starts_with(*folder))
        };
        let only_in_cluster = secrets
            .into_iter()
            .map(|secret| secret.path)
            .filter(|path| !path.strip_prefix(&mount_prefix).is_some_and(is_at_source))
            .collect::<Vec<_>>();
        note_only_in_cluster("secrets", &only_in_cluster, "see connect/kv.md");
    }
}

/// Returns whether `path`, which is below the mount, is that of a folder.
fn is_folder(path: &str) -> bool {
    path.is_empty() || path.ends_with('/')
}

impl From<InvalidSecretPath> for CopyError {
    fn from(error: InvalidSecretPath) -> Self {
        Self::Single(error.to_string())
    }
}

/// Warns if the mount or secret at `path` has settings that differ from the defaults. The cluster
/// does not support such settings, so they are not copied.
fn warn_of_settings(path: &str, settings: &KvSettings) {
    let names = settings.changed().join(", ");
    if !names.is_empty() {
        print_labeled_error("WARNING:", &format!("{path}: not copied: {names}"));
    }
}
