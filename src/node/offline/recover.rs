//! `kes cluster recover`: inspects a stopped node, or makes it the only voter of its cluster.
//!
//! Every mode copies the data directory, and recovers the copy. The modes differ in their safety
//! checks, and in what happens to the copy afterwards, see [`CopyOutcome`].

use std::collections::BTreeSet;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use keswick_base::clock::Timestamp;
use keswick_base::os::os_error;
use keswick_base::os::output_file::{IfExists, OutputFile, PRIVATE};
use keswick_base::tasks::task;
use keswick_cluster::{KeyShareCollector, write_snapshot};
use keswick_config as config;
use keswick_crypto::at_rest::Keyring;
use keswick_raft::{
    MemberAccess, MemberObjection, RecoveryError, RecoveryObjection, StoredClusterInfo, Survivors,
    recover_node,
};
use keswick_state_machine::State;
use keswick_storage::{DataDirCopy, NodeId, OpenError, PreparedTakeover, Storage};

use crate::cluster::PreparedCluster;
use crate::error::NodeError;
use crate::secrets::root_keys::{ConfiguredRootKeys, RequiredKeys};
use crate::secrets::unseal::UnwrapRetry;

/// What to do with a stopped node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveryMode {
    /// Inspect the node without changing it.
    Inspect,
    /// Make the node the only member of its cluster. Fails if a majority of the cluster still
    /// responds, or if a responding member has newer data or raises another objection. Does nothing
    /// if the node is already the result of a recovery, and has no other members.
    SingleNode,
    /// Make the node the only member, even if other members respond.
    ForceSingleNode,
    /// Prepare the node to continue the cluster with its own [site](keswick_state_machine::Sites)
    /// at its next start. The other members of the site stay in the cluster, but don't vote until
    /// the node promotes them.
    ///
    /// A node with a damaged database can't start as it is, so it takes over at once.
    Takeover {
        /// IDs of the other members of the node's site.
        site: BTreeSet<NodeId>,
        /// Whether to take over even if the other site responds, or a member of this site may have
        /// newer data.
        force: bool,
        /// Whether to stop after the checks.
        is_dry_run: bool,
    },
}

impl RecoveryMode {
    /// Returns the members that stay in the cluster.
    fn survivors(&self) -> Survivors {
        match self {
            Self::Takeover { site, .. } => Survivors::Site(site.clone()),
            Self::Inspect | Self::SingleNode | Self::ForceSingleNode => Survivors::Alone,
        }
    }

    /// Returns whether the data directory must stay unchanged.
    fn is_read_only(&self) -> bool {
        match self {
            Self::Inspect => true,
            Self::Takeover { is_dry_run, .. } => *is_dry_run,
            Self::SingleNode | Self::ForceSingleNode => false,
        }
    }
}

/// What happens to the recovered copy of the data directory.
enum CopyOutcome {
    /// The copy is removed, and the node stays as it was.
    Discard,
    /// The copy replaces the node's data.
    ReplaceOriginal,
    /// The copy is removed, and the node carries out this [takeover](keswick_state_machine::Sites)
    /// at its next start.
    PrepareTakeover(PreparedTakeover),
}

impl CopyOutcome {
    /// Returns the new path of the original database, if the copy has replaced it. Blocks.
    fn apply(self, copy: DataDirCopy) -> Result<Option<PathBuf>, NodeError> {
        match self {
            Self::Discard => copy.discard().map(|()| None).map_err(recovery_error),
            Self::ReplaceOriginal => copy.replace_original().map(Some).map_err(recovery_error),
            Self::PrepareTakeover(takeover) => copy
                .prepare(&takeover)
                .map(|()| None)
                .map_err(recovery_error),
        }
    }
}

/// A stopped node and the state that it has (or would have) after being recovered as the only
/// member.
pub struct RecoveryPreview {
    /// ID of the node.
    pub id: u64,
    /// What the node knows about its former cluster.
    pub former_cluster: StoredClusterInfo,
    /// The node's replicated state.
    pub state: State,
    /// When the node's database was last modified, if the file system reports it.
    pub written: Option<Timestamp>,
    /// Path of the replaced database, if the node was made the only member.
    pub replaced: Option<PathBuf>,
    /// Whether the node was left unchanged, because an earlier recovery has already made it the
    /// only member.
    pub is_repeated: bool,
    /// Descriptions of the corrupted files and of what is missing because of them.
    pub damage: Vec<String>,
    keyring: Keyring,
}

impl RecoveryPreview {
    /// Writes the node's state to a new snapshot file at `path`. Blocks.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the file exists or can't be written. No partial file is left behind.
    pub fn save(&self, path: &Path) -> Result<(), NodeError> {
        let file_error =
            |error: &dyn std::fmt::Display| recovery_error(format!("{}: {error}", path.display()));
        let keyring = self.keyring.clone();
        let io_error = |error: std::io::Error| file_error(&os_error::reason(&error));

        let file = OutputFile::create(path, PRIVATE, IfExists::Fail).map_err(io_error)?;
        let mut output = BufWriter::new(file);
        write_snapshot(&self.state, keyring, &mut output).map_err(|error| file_error(&error))?;

        let file = output.into_inner().map_err(|error| error.into_error());
        file.and_then(OutputFile::finish).map_err(io_error)
    }
}

/// Inspects a stopped node, or makes it the only member of its cluster. `data` overrides the data
/// directory of the configuration at `path`.
///
/// Works on a copy, which replaces the original data as a whole at the end.
///
/// # Errors
///
/// [`NodeError`] if the data can't be read, or other members are still running the cluster. Nothing
/// is changed in that case.
pub async fn recover(
    path: &Path,
    data: Option<&Path>,
    recovery: RecoveryMode,
) -> Result<RecoveryPreview, NodeError> {
    let config = config::load(path)?;
    let cluster = PreparedCluster::load(&config)?;
    let no_cluster_error = || recovery_error("the configuration has no section 'cluster'");
    let (data_directory, root_keys, join_secrets, settings) =
        cluster.ok_or_else(no_cluster_error)?.into_recovery_parts();
    let data_directory = data.map_or(data_directory, Path::to_owned);

    let keyring = open_keyring(&root_keys).await?;
    let seeds = join_secrets.authority_seeds(&keyring);

    let is_read_only = recovery.is_read_only();
    let (copy, mut damage) = blocking(move || copy_data(&data_directory, is_read_only)).await?;

    // The safety checks use this to ask the other members whether they are still running.
    let access = MemberAccess {
        authority_seeds: &seeds,
        settings: &settings,
        connector: None,
    };
    let mut recovered = match recover_copy(&copy, &recovery, &access, &mut damage).await {
        Ok(recovered) => recovered,
        Err(error) => {
            // Ignore a failure to remove the copy: the error of the recovery matters more.
            let _ = blocking(move || CopyOutcome::Discard.apply(copy)).await;
            return Err(error);
        }
    };

    // If the database is damaged, point to a second one that may be intact.
    if let Some(other_database) = copy.renewal_database()
        && !damage.is_empty()
    {
        damage.push(describe_other_database(&other_database));
    }
    let written = copy.original_modified_time().map(Timestamp::from);

    let is_repeated = recovery == RecoveryMode::SingleNode
        && is_earlier_recovery_intact(&recovered, &copy, &damage);
    let outcome = if is_read_only || is_repeated {
        CopyOutcome::Discard
    } else if let Some(takeover) = recovered.takeover.take() {
        CopyOutcome::PrepareTakeover(takeover)
    } else {
        CopyOutcome::ReplaceOriginal
    };
    let replaced = blocking(move || outcome.apply(copy)).await?;

    Ok(RecoveryPreview {
        id: recovered.id,
        former_cluster: recovered.former_cluster,
        state: recovered.state,
        written,
        replaced,
        is_repeated,
        damage,
        keyring,
    })
}

/// Opens all configured root keys. This command can't receive key shares, so a root key that needs
/// them causes an error.
async fn open_keyring(root_keys: &ConfiguredRootKeys) -> Result<Keyring, NodeError> {
    let no_key_shares = KeyShareCollector::default();
    root_keys
        .keyring(
            /* in_memory */ None,
            RequiredKeys::All,
            &no_key_shares,
            UnwrapRetry::Once,
        )
        .await
}

/// Copies the data directory. Also returns descriptions of the damage that was found. Blocks.
fn copy_data(
    directory: &Path,
    is_read_only: bool,
) -> Result<(DataDirCopy, Vec<String>), NodeError> {
    if is_read_only {
        let (copy, damage) = DataDirCopy::create_for_reading(directory).map_err(recovery_error)?;
        Ok((copy, damage.iter().map(ToString::to_string).collect()))
    } else {
        let copy = DataDirCopy::create(directory).map_err(recovery_error)?;
        Ok((copy, Vec::new()))
    }
}

/// The result of recovering the copy of a data directory.
struct RecoveredCopy {
    id: NodeId,
    /// What the node has stored about its cluster before the recovery.
    former_cluster: StoredClusterInfo,
    state: State,
    /// The takeover that the node is to carry out at its next start, if there is one.
    takeover: Option<PreparedTakeover>,
}

/// Recovers `copy`, and runs the safety checks of `recovery`. Adds what is corrupted in the
/// database to `damage`.
async fn recover_copy(
    copy: &DataDirCopy,
    recovery: &RecoveryMode,
    access: &MemberAccess<'_>,
    damage: &mut Vec<String>,
) -> Result<RecoveredCopy, NodeError> {
    let copy_path = copy.path().to_owned();
    let other_database = copy.renewal_database();
    let open = move || {
        Storage::open_for_recovery(&copy_path)
            .map_err(|error| open_error(&error, other_database.as_deref()))
    };
    let (storage, database_damage) = blocking(open).await?;
    damage.extend(database_damage);

    let id = storage.handle.node_id();
    let member = access.settings.member();
    let survivors = recovery.survivors();
    let (former_cluster, state) = recover_node(storage, member, &survivors, access.authority_seeds)
        .await
        .map_err(|error| match error {
            RecoveryError::NotMember => NodeError::NeverJoined,
            error => recovery_error(error),
        })?;

    if *recovery == RecoveryMode::SingleNode {
        let objection = former_cluster.find_objection(access).await;
        if let Some(objection) = objection.map_err(recovery_error)? {
            return Err(recovery_error(explain(
                &objection,
                &former_cluster.member.name,
            )));
        }
    }

    let takeover = if let RecoveryMode::Takeover { site, force, .. } = recovery {
        // The outer error is a failure, and the inner one an objection to the takeover.
        let takeover = former_cluster
            .prepare_takeover(site.clone(), *force, access)
            .await
            .map_err(recovery_error)?
            .map_err(recovery_error)?;
        // A node with a damaged database can't start, so it can't take over at its next start.
        // With `None`, the recovered copy replaces its data now.
        damage.is_empty().then_some(takeover)
    } else {
        None
    };

    Ok(RecoveredCopy {
        id,
        former_cluster,
        state,
        takeover,
    })
}

/// Returns whether an earlier recovery has made the node the only member, and the node can continue
/// as it is: it has not left that cluster, and has no `damage`.
fn is_earlier_recovery_intact(
    recovered: &RecoveredCopy,
    copy: &DataDirCopy,
    damage: &[String],
) -> bool {
    // A recovery leaves no other members, and a state that permanently excludes the former ones.
    let was_recovered =
        recovered.former_cluster.others.is_empty() && recovered.state.excludes_any();
    !copy.has_left_cluster() && damage.is_empty() && was_recovered
}

/// Explains why the node `name` must not continue alone, and what to do instead.
fn explain(objection: &RecoveryObjection, name: &str) -> String {
    match objection {
        RecoveryObjection::Majority(names) => format!(
            "{} are responding and form a majority without {name}; start this node as it is, and \
             it will catch up with them. With '--force' it becomes the only member anyway, and the \
             others must be stopped",
            names.join(", ")
        ),
        RecoveryObjection::NewerData(member) => format!(
            "{member} is responding and has newer data than {name}; stop all nodes, and continue \
             with the one that has the highest last entry. With '--force', {name} becomes the only \
             member anyway, without the newer keys"
        ),
        RecoveryObjection::Member(MemberObjection::Excludes(member)) => format!(
            "{member} is responding: the cluster was recovered without {name} and continues there. \
             Save the data of this node with '--save FILE' instead of '--alone', start it with an \
             empty data directory, and add it with 'kes cluster join'. 'kes cluster snapshot merge \
             FILE' adds the keys that only this node has. After a takeover, use 'kes cluster site \
             rejoin' instead"
        ),
        RecoveryObjection::Member(objection) => objection.to_string(),
        RecoveryObjection::Rejecting(member) => member.to_string(),
    }
}

/// Converts the error from opening the database. Names `other_database`, if an interrupted renewal
/// has left one.
fn open_error(error: &OpenError, other_database: Option<&Path>) -> NodeError {
    match other_database.map(describe_other_database) {
        Some(other) => recovery_error(format_args!("{error}; {other}")),
        None => recovery_error(error),
    }
}

fn describe_other_database(path: &Path) -> String {
    format!(
        "an interrupted renewal has left a second database in '{}', which may be intact. To try \
         it, copy the data directory, replace 'db' in the copy with that database, and repeat this \
         command with `--data COPY`",
        path.display()
    )
}

fn recovery_error(error: impl std::fmt::Display) -> NodeError {
    NodeError::Cluster(error.to_string())
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, NodeError> + Send + 'static,
) -> Result<T, NodeError> {
    task::spawn_blocking(work).await.map_err(recovery_error)?
}
