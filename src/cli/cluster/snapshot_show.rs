//! `kes cluster snapshot show`, which verifies a snapshot file and lists its content.
//!
//! The command needs no server, but it needs the root key with which the snapshot is encrypted.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};

use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::{Keyring, RootKeyId};
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::{DEFAULT_DIRECTORY, ROOT_KEY_FILE};
use keswick_deployment::restore::restored::warn_if_named_in_future;
use keswick_deployment::restore::root_keys;
use keswick_node::{RootKeyFile, open_snapshot_file};
use keswick_state_machine::{State, WholeKey};
use serde::Serialize;

use super::args::SnapshotShowArgs;
use super::plan::file;
use super::snapshot::label;
use super::snapshot_bucket::BucketPath;
use super::{json_text, rows};
use crate::args::positional::Arguments;
use crate::failure::Failure;
use crate::runtime::block_on_without_ctrl_c_handler;
use crate::terminal::output::Output;
use crate::terminal::progress::{with_blocking_progress, with_progress};
use crate::unchecked::print_notice;

/// Configuration file of a node that is installed on this host.
const INSTALLED_CONFIG: &str = "/etc/kes/config.yml";

/// The content of a snapshot file, as `--json` prints it. All names in it are validated, and safe
/// to print.
#[derive(Serialize)]
struct Content<'a> {
    cluster_id: String,
    root_key_ids: Vec<String>,
    /// Time of the newest key, version, removal, policy or assignment.
    last_change: Option<String>,
    /// Whether the cluster used an external keystore, or was migrating.
    keys_elsewhere: bool,
    keys: Vec<ListedKey<'a>>,
    /// The assigned identities of each policy.
    policies: BTreeMap<&'a str, Vec<&'a str>>,
}

#[derive(Serialize)]
struct ListedKey<'a> {
    name: &'a str,
    /// `enabled`, `disabled`, `removed` or `added`. The state is `added` after
    /// `kes key restore --add` has merged a removed key into the current key of the same name.
    state: &'static str,
    /// Number of the version that encrypts. If the entry is a secret of the key-value API (KV)
    /// instead of a key, the number of its highest version.
    version: u32,
    created_at: String,
}

/// Where the root keys come from: the key file if there is one, or else the configuration.
struct RootKeySource<'a> {
    key_file: Option<PathBuf>,
    config: Option<&'a Path>,
}

impl<'a> RootKeySource<'a> {
    /// Chooses the first of these sources: the flags, the configuration of an installed node, and
    /// `./kes-cluster`.
    fn choose(args: &'a SnapshotShowArgs) -> Self {
        if args.key.is_some() || args.config.is_some() {
            return Self {
                key_file: args.key.clone(),
                config: args.config.as_deref(),
            };
        }

        let installed_config = Path::new(INSTALLED_CONFIG);
        if !installed_config.exists()
            && let Some(file) = key_of_default_directory()
        {
            return Self {
                key_file: Some(file),
                config: None,
            };
        }
        // If this file is missing too, the error names it.
        Self {
            key_file: None,
            config: Some(installed_config),
        }
    }
}

/// Returns the root key file of a node in `./kes-cluster`, the default directory of `kes init`, or
/// `None` if there is no such file.
fn key_of_default_directory() -> Option<PathBuf> {
    let nodes = NodeConfig::read_all(Path::new(DEFAULT_DIRECTORY)).ok()?;
    nodes
        .iter()
        .map(|node| node.directory.join(ROOT_KEY_FILE))
        .find(|file| file.exists())
}

/// Runs `kes cluster snapshot show`.
pub(super) fn run(args: &SnapshotShowArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes cluster snapshot show", &args.rest);
    let path = file(&mut arguments)?;
    arguments.finish()?;

    let RootKeySource { key_file, config } = RootKeySource::choose(args);
    // This is `None` if `path` is a local file, and not an `s3://` URL.
    let bucket_object = BucketPath::object(path, config)?;
    let not_opened = |reason: String| Failure::from(root_keys::not_opened(path, &reason));

    // Let Ctrl-C end the process, because reading the snapshot blocks a thread.
    block_on_without_ctrl_c_handler(async {
        let keyring = open_root_keys(config, key_file.as_deref())
            .await
            .map_err(|error| match (&args.config, &args.key) {
                (None, None) => format!("{error}; use '--config' or '--key'"),
                _ => error.to_string(),
            })
            .map_err(not_opened)?;

        let activity = "Reading the snapshot";
        let state = match bucket_object {
            Some(object) => with_progress(activity, object.open(keyring)).await,
            None => with_blocking_progress(activity, || open_snapshot_file(path, keyring)),
        };
        let state = state.map_err(not_opened)?;

        warn_if_named_in_future(path, print_notice);

        let output = Output::detect();
        let content = Content::of(&state);
        let text = if args.json {
            json_text(&output, &content)?
        } else {
            content.text(&output)
        };
        output.print(&text)
    })
}

/// Opens the root keys in the file `key`, or else those of `config`.
async fn open_root_keys(
    config: Option<&Path>,
    key: Option<&Path>,
) -> Result<Keyring, Box<dyn Error>> {
    let file = key
        .map(|path| RootKeyFile::read("--key", path))
        .transpose()?;
    root_keys::open(config, file, print_notice).await
}

impl<'a> Content<'a> {
    fn of(state: &'a State) -> Self {
        Self {
            cluster_id: state
                .cluster_id()
                .map(|id| id.to_string())
                .unwrap_or_default(),
            root_key_ids: state
                .roots()
                .iter()
                .map(|root| RootKeyId(root.key_id).to_string())
                .collect(),
            last_change: state.latest_timestamp().map(whole_seconds),
            keys_elsewhere: state.keys_elsewhere(),
            keys: state
                .key_names()
                .into_iter()
                .flat_map(|name| keys_named(state, name))
                .collect(),
            policies: state
                .policies()
                .map(|(name, _)| (name, state.assignees(name).collect()))
                .collect(),
        }
    }

    fn text(&self, output: &Output) -> String {
        let current_count = self
            .keys
            .iter()
            .filter(|key| matches!(key.state, "enabled" | "disabled"))
            .count();
        let keystore_note = if self.keys_elsewhere {
            "; the cluster has an external keystore"
        } else {
            ""
        };

        let summary = [
            ("Cluster", self.cluster_id.clone()),
            ("Root key", self.root_key_ids.join(", ")),
            (
                "Changed",
                self.last_change.clone().unwrap_or_else(|| "-".to_owned()),
            ),
            (
                "Keys",
                format!(
                    "{current_count}, and {} removed{keystore_note}",
                    self.keys.len() - current_count
                ),
            ),
            ("Policies", self.policies.len().to_string()),
        ];
        let mut text = rows(output, &summary);

        if !self.keys.is_empty() {
            text += "\nState    Version Created              Key\n";
            text.extend(self.keys.iter().map(|key| {
                format!(
                    "{:<8} {:<7} {} {}\n",
                    key.state,
                    key.version,
                    key.created_at,
                    label(key.name)
                )
            }));
        }

        if !self.policies.is_empty() {
            text += "\nIdentities Policy\n";
            text.extend(
                self.policies
                    .iter()
                    .map(|(name, identities)| format!("{:<10} {name}\n", identities.len())),
            );
        }

        text
    }
}

/// Lists the current key and the removed keys called `name`.
fn keys_named<'a>(state: &State, name: &'a str) -> Vec<ListedKey<'a>> {
    let to_listed_key = |key: &WholeKey, state| ListedKey {
        name,
        state,
        version: key.active_version(),
        created_at: whole_seconds(key.record.created_at),
    };

    let keys = state.named_keys(name);
    let current = keys.current.iter().map(|key| {
        to_listed_key(
            key,
            if key.settings.is_disabled {
                "disabled"
            } else {
                "enabled"
            },
        )
    });
    let removed = keys.removed.iter().map(|removed| {
        to_listed_key(
            &removed.key,
            removed.stage.added_to().map_or("removed", |_| "added"),
        )
    });
    current.chain(removed).collect()
}

fn whole_seconds(time: Timestamp) -> String {
    Timestamp { nanos: 0, ..time }.to_rfc3339()
}
