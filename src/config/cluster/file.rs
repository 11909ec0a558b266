//! Unvalidated values of the `cluster` section. Absent strings are empty. [`super::resolve`]
//! reports missing and conflicting settings.

use keswick_base::secret::SecretString;
use keswick_base::text::duration::GoDuration;

use super::snapshots::RawSnapshotsConfig;
use crate::keystore::RawWrappingKeyConfig;
use crate::reader::Reader;
use crate::section::Section;

pub(crate) struct RawClusterConfig {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) advertise: String,
    pub(super) api: String,
    pub(super) path: String,
    pub(super) root_key_file: String,
    pub(super) root_key_value: SecretString,
    /// The `file` and `value` settings from the `join_secret` section, if present.
    pub(super) join_secret: Option<(String, SecretString)>,
    /// Services that unwrap root keys, with their user-chosen names, in file order.
    pub(super) unseal: Vec<(String, RawWrappingKeyConfig)>,
    /// Names and addresses of the founding members, in file order.
    pub(super) members: Vec<(String, String)>,
    /// Address overrides, in file order. Each pairs a node's advertised address with the address to
    /// dial instead.
    pub(super) routes: Vec<(String, String)>,
    // These are `Option`s to distinguish an absent setting from an explicit zero, which is either
    // rejected or disables a feature.
    pub(super) heartbeat: Option<GoDuration>,
    pub(super) election: Option<GoDuration>,
    pub(super) stale_reads: Option<GoDuration>,
    pub(super) id: String,
    pub(super) without_quorum: String,
    pub(super) low_memory: String,
    pub(super) site: String,
    pub(super) migrate: bool,
    pub(super) raise_level_after: String,
    pub(super) keep_deleted: Option<GoDuration>,
    pub(super) rotate_keys: Option<GoDuration>,
    pub(super) snapshots: Option<RawSnapshotsConfig>,
}

impl RawClusterConfig {
    /// Reads the `cluster` section of `root`. Returns `None` if it is absent.
    pub(crate) fn read(reader: &mut Reader<'_>, root: &mut Section) -> Option<Self> {
        let mut section = reader.subsection(root, "cluster")?;
        let (root_key_file, root_key_value, unseal) = read_root_key(reader, &mut section);
        let (heartbeat, election) = read_timing(reader, &mut section);

        let raw = Self {
            name: reader.string(&mut section, "name"),
            address: reader.string(&mut section, "address"),
            advertise: reader.string(&mut section, "advertise"),
            api: reader.string(&mut section, "api"),
            path: reader.string(&mut section, "path"),
            root_key_file,
            root_key_value,
            join_secret: read_join_secret(reader, &mut section),
            unseal,
            members: read_addresses(reader, &mut section, "members"),
            routes: read_addresses(reader, &mut section, "routes"),
            heartbeat,
            election,
            stale_reads: reader.optional_duration(&mut section, "stale_reads"),
            id: reader.string(&mut section, "id"),
            without_quorum: reader.string(&mut section, "without_quorum"),
            low_memory: reader.string(&mut section, "low_memory"),
            site: reader.string(&mut section, "site"),
            migrate: reader.boolean(&mut section, "migrate"),
            raise_level_after: reader.string(&mut section, "raise_level_after"),
            keep_deleted: reader.optional_duration(&mut section, "keep_deleted"),
            rotate_keys: reader.optional_duration(&mut section, "rotate_keys"),
            snapshots: RawSnapshotsConfig::read(reader, &mut section),
        };

        reader.close(&section);
        Some(raw)
    }
}

/// The settings `file`, `value` and `unseal` of `cluster.root_key`.
type RawRootKeyConfig = (String, SecretString, Vec<(String, RawWrappingKeyConfig)>);

fn read_root_key(reader: &mut Reader<'_>, cluster: &mut Section) -> RawRootKeyConfig {
    let Some(mut section) = reader.subsection(cluster, "root_key") else {
        return RawRootKeyConfig::default();
    };

    let keys = (
        reader.string(&mut section, "file"),
        reader.secret(&mut section, "value"),
        read_unseal(reader, &mut section),
    );
    reader.close(&section);
    keys
}

fn read_join_secret(
    reader: &mut Reader<'_>,
    cluster: &mut Section,
) -> Option<(String, SecretString)> {
    let mut section = reader.subsection(cluster, "join_secret")?;
    let secret = (
        reader.string(&mut section, "file"),
        reader.secret(&mut section, "value"),
    );
    reader.close(&section);
    Some(secret)
}

/// Reads the services that unwrap root keys.
fn read_unseal(
    reader: &mut Reader<'_>,
    root_key: &mut Section,
) -> Vec<(String, RawWrappingKeyConfig)> {
    let Some(section) = reader.subsection(root_key, "unseal") else {
        return Vec::new();
    };

    let path = section.path.clone();
    let mut services = Vec::new();
    for (name, node) in section.into_entries() {
        let path = format!("{path}.{name}");
        if let Some(mut section) = reader.section_at(&node, &path) {
            let service = RawWrappingKeyConfig::read(reader, &mut section);
            reader.close(&section);
            services.push((name, service));
        }
    }

    services
}

/// Reads the heartbeat interval and the election timeout.
fn read_timing(
    reader: &mut Reader<'_>,
    cluster: &mut Section,
) -> (Option<GoDuration>, Option<GoDuration>) {
    let Some(mut section) = reader.subsection(cluster, "timing") else {
        return (None, None);
    };

    let timing = (
        reader.optional_duration(&mut section, "heartbeat"),
        reader.optional_duration(&mut section, "election"),
    );
    reader.close(&section);
    timing
}

/// Reads a YAML mapping whose values are addresses.
fn read_addresses(
    reader: &mut Reader<'_>,
    cluster: &mut Section,
    key: &'static str,
) -> Vec<(String, String)> {
    let Some(section) = reader.subsection(cluster, key) else {
        return Vec::new();
    };
    section
        .into_entries()
        .map(|(name, node)| (name, reader.text(&node)))
        .collect()
}
