//! The ways in which a command can end early. `report` prints them.

mod connection;
mod identity;
mod migration;

use std::io;

use keswick_backup_folder::BackupError;
use keswick_base::os::files::FileError;
use keswick_base::os::support::NeedsUnix;
use keswick_client::ClientError;
use keswick_client::wait::WaitError;
use keswick_deployment::DeploymentError;
use keswick_deployment::directory::running_cluster::UnknownCluster;
use keswick_node::data_directory::DataDirectoryError;
use keswick_wire::error::NOT_ALLOWED;

pub(crate) use self::connection::{API_KEY_FILE, ConnectError};
pub(crate) use self::identity::IdentityError;
pub(crate) use self::migration::MigrateError;

/// Commands whose error messages have no `--help` hint.
const WITHOUT_HINT: [&str; 2] = ["kes ls", "kes identity"];

/// Reason why a command ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Print the help text of this command instead of running it.
    #[error("help for {0}")]
    Help(String),
    /// This command needs a subcommand. Its help text is printed as the error.
    #[error("incomplete command {0}")]
    Incomplete(String),
    /// The arguments are invalid.
    #[error(
        "{message}{}",
        hint.as_ref().map(|hint| format!(". See '{hint} --help'")).unwrap_or_default()
    )]
    Usage {
        message: String,
        /// Command whose `--help` the error message suggests.
        hint: Option<String>,
    },
    /// The command cannot be carried out, for example because its arguments conflict.
    #[error("{0}")]
    Refused(String),
    /// The command is not available on this system.
    #[error(transparent)]
    NeedsUnix(#[from] NeedsUnix),
    /// The client could not be built.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The server rejected the request or could not be reached.
    #[error("{context}{source}")]
    Server {
        /// Message prefix that names the failed operation and ends with `": "`. May be empty.
        context: String,
        source: ClientError,
    },
    /// The failure `cause`, with a longer `message` that is printed instead of its own.
    #[error("{message}")]
    Explained { message: String, cause: Box<Self> },
    /// An API key, key file or certificate could not be created or read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A local file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// A directory that `kes init` has written, with the files of all nodes, could not be read or
    /// changed.
    #[error(transparent)]
    Deployment(DeploymentError),
    /// A node's data directory could not be read or changed.
    #[error(transparent)]
    DataDirectory(#[from] DataDirectoryError),
    /// A command had to query the running cluster before changing the files that `kes init` has
    /// written for it, and the query failed.
    #[error("{0}. Nothing was changed")]
    UnknownCluster(UnknownCluster),
    /// Keys could not be copied.
    #[error(transparent)]
    Migrate(#[from] MigrateError),
    /// The migration finished, but some keys are missing from the target or differ from the source.
    #[error("some keys of the source are missing from the target, or differ there")]
    LeftOut,
    /// Access was withdrawn, but a member may still give it.
    #[error("the change is made, but not all members have confirmed it")]
    Unconfirmed,
    /// An application's policy is deleted, but another policy serves its identity.
    #[error("the application still has access")]
    StillServed,
    /// The user pressed Ctrl-C.
    #[error("{}context canceled", context.as_deref().unwrap_or_default())]
    Interrupted {
        /// Message prefix that names the interrupted operation and ends with `": "`. With `None`,
        /// no message is printed.
        context: Option<String>,
    },
    /// A server is not ready or needs attention. The command has already printed why, so no error
    /// message follows.
    #[error("not all servers are ready")]
    NotReady,
    /// Standard output cannot be written.
    #[error("failed to write to standard output: {0}")]
    Output(io::Error),
    /// A value could not be serialized as JSON.
    #[error("{0}")]
    Json(serde_json::Error),
    /// An operating system call failed.
    #[error("{what}: {source}")]
    System {
        /// Description of the failed operation.
        what: &'static str,
        source: io::Error,
    },
}

impl Failure {
    /// Creates a usage error for `command` that points to its help.
    pub(crate) fn usage(command: &str, message: impl Into<String>) -> Self {
        Self::Usage {
            message: message.into(),
            hint: (!WITHOUT_HINT.contains(&command)).then(|| command.to_owned()),
        }
    }

    /// Returns this failure with the message that `explain` builds around it.
    pub(crate) fn explained(self, explain: impl FnOnce(&Self) -> String) -> Self {
        Self::Explained {
            message: explain(&self),
            cause: Box::new(self),
        }
    }

    /// Returns whether a server has denied a request for lack of a right.
    pub(crate) fn is_denial(&self) -> bool {
        match self {
            Self::Server { source, .. } | Self::UnknownCluster(UnknownCluster::Denied(source)) => {
                source.is_api(403, NOT_ALLOWED)
            }
            Self::Explained { cause, .. } => cause.is_denial(),
            _ => false,
        }
    }
}

impl From<DeploymentError> for Failure {
    fn from(error: DeploymentError) -> Self {
        match error {
            DeploymentError::Usage { command, message } => Self::usage(command, message),
            DeploymentError::Server { context, source } => Self::Server {
                context: context.to_owned(),
                source,
            },
            DeploymentError::Wait(error) => error.into(),
            error => Self::Deployment(error),
        }
    }
}

impl From<WaitError> for Failure {
    fn from(error: WaitError) -> Self {
        match error {
            WaitError::Final(source) => Self::Server {
                context: NO_PREFIX.to_owned(),
                source,
            },
            WaitError::TimedOut { .. } => Self::Refused(error.to_string()),
        }
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Listing(source) => Self::Server {
                context: "failed to list the snapshots: ".to_owned(),
                source,
            },
            error => Self::Refused(error.to_string()),
        }
    }
}

/// Argument of [`OrFailure::or_failure`] for an error that is printed as it is.
pub(crate) const NO_PREFIX: &str = "";

/// Converts client errors to failures, with a prefix that names the failed operation.
pub(crate) trait OrFailure<T> {
    /// Converts an error to a failure whose message is `<context><error>`.
    ///
    /// # Errors
    ///
    /// [`Failure::Server`] if `self` is an error.
    fn or_failure(self, context: &str) -> Result<T, Failure>;
}

impl<T> OrFailure<T> for Result<T, ClientError> {
    fn or_failure(self, context: &str) -> Result<T, Failure> {
        self.map_err(|source| Failure::Server {
            context: context.to_owned(),
            source,
        })
    }
}
