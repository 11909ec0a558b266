//! Definitions of the commands and flags of `kes cluster`.

mod directory;
mod root_key;
mod snapshot;

use std::path::PathBuf;

use clap::{Args, Subcommand};

pub(crate) use self::directory::{AddArgs, DeployStepArgs, SaveIdArgs, Step, parse_cluster_id};
pub(crate) use self::root_key::{
    RootKeyCombineArgs, RootKeyCommand, RootKeyNewArgs, RootKeyRotateArgs, RootKeySplitArgs,
    RootKeyWrapArgs, UnsealArgs,
};
pub(crate) use self::snapshot::{
    ObjectStoreFlag, RestoreArgs, SnapshotCommand, SnapshotMergeArgs, SnapshotSaveArgs,
    SnapshotShowArgs,
};
use crate::args::flags::DirectoryFlag;
use crate::args::{ColorFlag, ConnectionFlags, EnclaveFlag, WaitFlag, WatchFlag};
use crate::diagnose::args::DiagnoseArgs;

/// The commands under `kes cluster`.
#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    Status(StatusArgs),
    #[command(override_usage = "kes cluster diagnose [options]")]
    Diagnose(DiagnoseArgs),
    Bootstrap(BootstrapArgs),
    SaveId(SaveIdArgs),
    Add(AddArgs),
    Join(JoinArgs),
    Promote(PromoteArgs),
    /// Make a voter a learner
    #[command(
        override_usage = "kes cluster demote [options] <name>",
        after_help = "A learner keeps receiving all changes and serves clients, but does not count \
                      towards the quorum.\n\n\
                      Examples:\n    $ kes cluster demote node4"
    )]
    Demote(ServerCommandArgs),
    /// Make another voter the leader
    #[command(
        override_usage = "kes cluster transfer-leadership [options] <name>",
        after_help = "Examples:\n    $ kes cluster transfer-leadership node2"
    )]
    TransferLeadership(ServerCommandArgs),
    /// Replace a member that has lost its disk
    #[command(
        override_usage = "kes cluster replace [options] <name>",
        after_help = "First start the node at its former address, with an empty data directory. It \
                      keeps its site and its\n\
                      voting role. A member that has its data is never removed. Repeat the command \
                      if it was interrupted.\n\n\
                      Examples:\n    $ kes cluster replace node3"
    )]
    Replace(ServerCommandArgs),
    #[command(hide = true)]
    DeployStep(DeployStepArgs),
    Erase(EraseArgs),
    #[command(aliases = ["rm", "delete"])]
    Remove(RemoveArgs),
    Leave(LeaveArgs),
    Reset(ResetArgs),
    Upgrade(UpgradeArgs),
    Unseal(UnsealArgs),
    Recover(RecoverArgs),
    /// Choose the keys that also encrypt on a node without a quorum
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster essential-key <command>",
        after_help = "With 'cluster.without_quorum: decrypt', a node that has no quorum only \
                      decrypts. MinIO also needs a\n\
                      data key from its default key in order to start. 'kes cluster status' lists \
                      the essential keys."
    )]
    EssentialKey {
        #[command(subcommand)]
        command: EssentialKeyCommand,
    },
    /// Move the voters to another site, as planned or after the loss of a site
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster site <command>",
        after_help = "Each command shows its plan first, and can be repeated after an interruption."
    )]
    Site {
        #[command(subcommand)]
        command: super::site::args::SiteCommand,
    },
    /// Save, restore and merge snapshots of a cluster
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster snapshot <command>"
    )]
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Migrate all keys into or out of the cluster while it serves requests
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster migrate <command>",
        after_help = "All nodes need the same section 'keystore' and 'cluster.migrate: true' in \
                      their\n\
                      configuration. 'kes cluster status' shows the progress. To copy keys \
                      between\n\
                      keystores without a server, see 'kes migrate'."
    )]
    Migrate {
        #[command(subcommand)]
        command: MigrateCommand,
    },
    /// Create the secret that cluster nodes use to authenticate each other
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster join-secret <command>"
    )]
    JoinSecret {
        #[command(subcommand)]
        command: JoinSecretCommand,
    },
    /// Create and rotate the cluster's root key
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster root-key <command>"
    )]
    RootKey {
        #[command(subcommand)]
        command: RootKeyCommand,
    },
}

/// The commands under `kes cluster essential-key`.
#[derive(Subcommand)]
pub(crate) enum EssentialKeyCommand {
    /// Make a key essential
    #[command(
        override_usage = "kes cluster essential-key add [options] <key>",
        after_help = "An essential key can be rotated and disabled, but neither the key nor a \
                      version can be removed.\n\n\
                      Examples:\n    $ kes cluster essential-key add minio-default"
    )]
    Add(ServerCommandArgs),
    #[command(aliases = ["delete", "remove"])]
    Rm(EssentialKeyRemoveArgs),
}

/// Make an essential key an ordinary key
#[derive(Args)]
#[command(
    override_usage = "kes cluster essential-key rm [options] <key>",
    after_help = "Every current and former member must confirm that it no longer encrypts with the \
                  key. Until then, the\n\
                  key cannot be removed.\n\n\
                  Examples:\n    $ kes cluster essential-key rm minio-default"
)]
pub(crate) struct EssentialKeyRemoveArgs {
    /// Confirm that the members that do not respond have stopped for good
    #[arg(long)]
    pub(crate) skip_member_check: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// The commands under `kes cluster join-secret`.
#[derive(Subcommand)]
pub(crate) enum JoinSecretCommand {
    New(JoinSecretNewArgs),
}

/// The commands under `kes cluster migrate`.
#[derive(Subcommand)]
pub(crate) enum MigrateCommand {
    /// Start migrating all keys from the external keystore into the cluster
    #[command(
        override_usage = "kes cluster migrate into-cluster [options]",
        after_help = "Examples:\n    $ kes cluster migrate into-cluster"
    )]
    IntoCluster(ServerCommandArgs),
    /// Start migrating all keys from the cluster to the external keystore
    #[command(
        override_usage = "kes cluster migrate to-keystore [options]",
        after_help = "Examples:\n    $ kes cluster migrate to-keystore"
    )]
    ToKeystore(ServerCommandArgs),
    /// Complete the migration and switch to the new location, which must have all keys
    #[command(
        override_usage = "kes cluster migrate cut-over [options]",
        after_help = "Examples:\n    $ kes cluster migrate cut-over"
    )]
    CutOver(CutOverArgs),
    /// Abort the migration and keep the old location
    #[command(
        override_usage = "kes cluster migrate roll-back [options]",
        after_help = "After 'into-cluster', the command changes nothing if the keystore lacks keys \
                      of the cluster.\nIt names them, so that you can choose an option.\n\n\
                      Examples:\n    $ kes cluster migrate roll-back"
    )]
    RollBack(RollBackArgs),
}

/// Flags of `kes cluster migrate roll-back`.
#[derive(Args)]
pub(crate) struct RollBackArgs {
    /// Write the keys that only the cluster has to the keystore
    #[arg(long)]
    pub(crate) write_back: bool,
    /// Remove the keys that the keystore is not seen to have; they can be restored for 30 days
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Flags of `kes cluster migrate cut-over`.
#[derive(Args)]
pub(crate) struct CutOverArgs {
    /// Switch to the cluster even if the old keystore is lost, or to the keystore even if the
    /// cluster cannot keep copies
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Server flags and positional arguments, shared by the commands that contact a server.
#[derive(Args)]
pub(crate) struct ServerCommandArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[command(flatten)]
    pub(crate) enclave: EnclaveFlag,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Erase deleted and expired keys from the members' disks now
#[derive(Args)]
#[command(
    override_usage = "kes cluster erase [options]",
    after_help = "Without this command, the members erase such keys within a day. Removed keys \
                  that can still be\n\
                  restored are kept; 'kes key purge' erases those. The command names the copies \
                  that are left.\n\
                  It fails if a member has not finished within a minute.\n\n\
                  Examples:\n    $ kes cluster erase"
)]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Show the health and members of a cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster status [options]",
    after_help = "The exit code is 0 if the server responds, whatever the health of the cluster. \
                  In scripts, use\n\
                  'health' in the JSON, which is healthy, degraded, disk full, no quorum, not a \
                  member\n\
                  or restoring. With --watch --json, each line is one JSON document.\n\
                  --wait waits until the cluster is healthy; the exit code is 1 if it does not \
                  become so.\n\n\
                  Examples:\n    $ kes cluster status --wait\n    \
                  $ kes cluster status --json | jq -r .health"
)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) watch: WatchFlag,
    #[command(flatten)]
    pub(crate) wait: WaitFlag,
    #[command(flatten)]
    pub(crate) color: ColorFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Found an empty cluster after the data of all nodes was lost
#[derive(Args)]
#[command(
    override_usage = "kes cluster bootstrap [options]",
    after_help = "Nodes that have 'cluster.id' in their configuration and empty data directories \
                  wait for their volumes.\n\
                  This command ends that wait, so that you can restore a snapshot. It is rejected \
                  unless all nodes in\n\
                  'cluster.members' respond and have no data. Nodes without 'cluster.id' do not \
                  need it.\n\n\
                  Examples:\n    $ kes cluster bootstrap"
)]
pub(crate) struct BootstrapArgs {
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Add a running node to the cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster join [options] <name> <address>",
    after_help = "The new node must be running, with this name, an empty data directory and the \
                  root key of the\n\
                  cluster. ADDRESS is where it listens for other nodes, not for clients. It first \
                  receives a copy\n\
                  of all data, and then becomes a voter. For a member that has moved, specify the \
                  new address.\n\
                  With two voters, nothing can be changed while one of them is unreachable; use \
                  one, three or five.\n\n\
                  Examples:\n    $ kes cluster join node4 node4.example.org:7374"
)]
pub(crate) struct JoinArgs {
    /// Add the member as a non-voting learner; use 'kes cluster promote' to make it a voter
    #[arg(long)]
    pub(crate) learner: bool,
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Promote a learner to a voting member
#[derive(Args)]
#[command(
    override_usage = "kes cluster promote [options] <name>",
    after_help = "Examples:\n    $ kes cluster promote node4"
)]
pub(crate) struct PromoteArgs {
    /// Promote the learner even if it is unreachable or has not caught up
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Remove members, whether they are running or not
#[derive(Args)]
#[command(
    override_usage = "kes cluster remove [options] <name>...",
    after_help = "A removed member cannot rejoin with its existing data; 'kes cluster reset' moves \
                  that aside. If several\n\
                  members have failed, remove them one after the other, and all of them before one \
                  that is running.\n\
                  The command is rejected unless a majority of the remaining voters is reachable: \
                  without one,\n\
                  nothing could be changed until they return, and the removal could not be \
                  undone.\n\n\
                  Examples:\n    $ kes cluster remove node4"
)]
pub(crate) struct RemoveArgs {
    /// Remove the member even if too few of the remaining voters are reachable for a quorum, or a
    /// member rejects the leader
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Accept names that match no member, and take them off the lists of 'kes init'
    #[arg(long)]
    pub(crate) if_exists: bool,
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Remove the contacted server from its cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster leave [options]",
    after_help = "Examples:\n    $ kes cluster leave --server node4.example.org:7373"
)]
pub(crate) struct LeaveArgs {
    /// Leave even if too few of the remaining voters are reachable for a quorum
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Move a removed member's data aside so that the server can rejoin
#[derive(Args)]
#[command(
    override_usage = "kes cluster reset [options] <directory>",
    after_help = "Run this on the host of the stopped server; DIRECTORY is its data directory \
                  ('cluster.path'). Another\n\
                  server of the cluster must confirm that it was removed. The data is kept beside \
                  the directory,\n\
                  with '.removed' in its name. Archive it: it may have the only copy of a key.\n\n\
                  Examples:\n    $ kes cluster reset --server node1.example.org:7373 \
                  /var/lib/kes/data"
)]
pub(crate) struct ResetArgs {
    /// Succeed without changes if the server is still a member or its removal cannot be confirmed
    #[arg(long)]
    pub(crate) if_removed: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Enable the features of a new release in a cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster upgrade [options]",
    after_help = "Until all nodes have run the new release for a day, they write only what the \
                  previous release can\n\
                  read, so that the upgrade can be rolled back. This command ends that period at \
                  once. Afterwards,\n\
                  older releases refuse to start with this data. 'kes cluster status' shows what \
                  the cluster is\n\
                  waiting for.\n\n\
                  Examples:\n    $ kes cluster upgrade"
)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Recover a cluster after most members have lost their disks
#[derive(Args)]
#[command(
    override_usage = "kes cluster recover [options] --config <file>",
    after_help = "Run this on the host of a stopped node to inspect its data. With '--alone', the \
                  node becomes the\n\
                  only member of its cluster; the others have to join it again, with empty data \
                  directories.\n\n\
                  Examples:\n    $ kes cluster recover --config /etc/kes/config.yml\n    \
                  $ kes cluster recover --config /etc/kes/config.yml --alone"
)]
pub(crate) struct RecoverArgs {
    /// Configuration file of the node
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Data directory of the node; overrides the configuration
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Save a snapshot of the node's data to a new file
    #[arg(long, value_name = "FILE")]
    pub(crate) save: Option<PathBuf>,
    /// Make the node the only member of its cluster
    #[arg(long)]
    pub(crate) alone: bool,
    /// Apply '--alone' even if a majority responds without this node, or a member has newer data
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Create a join secret for the nodes of a cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster join-secret new [options]",
    after_help = "All nodes of a cluster need the same join secret. Anyone who has it can join as \
                  a node, but cannot read\n\
                  keys without the root key.\n\n\
                  Examples:\n    $ kes cluster join-secret new --out /etc/kes/join.secret"
)]
pub(crate) struct JoinSecretNewArgs {
    /// Write the join secret to this file, which must not exist yet
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Print JSON
    #[arg(long, conflicts_with = "out")]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
