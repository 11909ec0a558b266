//! Checks changes of the hosts' root key files, and derives the files of a rotation.
//!
//! A root key file has one key per line, either plain or protected by an unseal service or by key
//! shares. A rotation adds the new key, moves it to the first line, and then drops the former key:
//! see [`RotationStage`]. The Ansible playbook `rotate-root-key.yml` takes all hosts through these
//! stages.
//!
//! A [`Host`] has three sets of files: `installed` are on the host now, `wanted` are those that it
//! should get, and `record` lists those that the directory has deployed earlier.

use std::path::Path;

use keswick_base::secret::SecretBytes;
use keswick_crypto::at_rest::RootKeyId;
use keswick_node::{KeyProtection, RootKeyFile};
use keswick_wire::cluster::ClusterStatus;
use serde::Deserialize;

use super::host::{Files, Host, ROOT_KEY_FILE, configured_file};
use crate::DeploymentError;
use crate::directory::node_config::NodeConfig;
use crate::directory::{refused, root_key_archive};

/// The three states of the root key file in a rotation. All hosts reach one before the next begins.
#[derive(Clone, Copy, PartialEq, PartialOrd, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RotationStage {
    /// The new key follows the old one.
    AddKey,
    /// The new key comes first.
    PreferKey,
    /// Only the new key is left.
    DropFormer,
}

/// Parses the root key file of `host` among `files`. Returns `None` if there is none.
fn parse(host: &Host<'_>, files: &Files) -> Result<Option<RootKeyFile>, DeploymentError> {
    let Some(content) = host.root_key_file().and_then(|file| files.get(&file)) else {
        return Ok(None);
    };
    RootKeyFile::parse(&host.name, content.expose())
        .map(Some)
        .map_err(|error| refused(&error.to_string()))
}

/// Returns all root key files that `host` has and that the directory manages, under any name.
fn installed_files(host: &Host<'_>) -> Vec<RootKeyFile> {
    let current_name = host.root_key_file();
    let files = host.installed.iter().filter(|(file, _)| {
        let is_current = Some(*file) == current_name.as_ref();
        // A deployed file that is no longer wanted may be the root key file under a former name.
        let is_obsolete = host.record.files.contains_key(*file) && !host.wanted.contains_key(*file);
        is_current || is_obsolete
    });
    files
        .flat_map(|(file, content)| RootKeyFile::parse(file, content.expose()))
        .collect()
}

fn installed_keys(host: &Host<'_>) -> Vec<KeyProtection> {
    installed_files(host)
        .iter()
        .flat_map(RootKeyFile::protections)
        .collect()
}

fn is_plain(key: &KeyProtection) -> bool {
    key.wrapped().is_none()
}

fn has_plain_key(keys: &[KeyProtection]) -> bool {
    keys.iter().any(is_plain)
}

fn has_key(keys: &[KeyProtection], id: RootKeyId) -> bool {
    keys.iter().any(|key| key.id() == id)
}

/// Returns the number of root keys of `node` that have key shares, or `None` if the directory
/// doesn't have its root key file.
pub(super) fn count_split_keys(node: &NodeConfig) -> Option<usize> {
    let path = node.directory.join(configured_file(node, ROOT_KEY_FILE)?);
    let keys = RootKeyFile::read(ROOT_KEY_FILE, &path).ok()?.protections();
    Some(keys.iter().filter(|key| key.shares().is_some()).count())
}

/// Returns whether the `hosts` have root keys, and get one that none of them has yet.
pub(super) fn has_new_key(hosts: &[Host<'_>]) -> bool {
    let installed = hosts.iter().flat_map(installed_keys).collect::<Vec<_>>();
    hosts
        .iter()
        .filter_map(|host| parse(host, &host.wanted).ok()?)
        .flat_map(|file| file.protections())
        .any(|key| !installed.is_empty() && !has_key(&installed, key.id()))
}

/// Checks that no changed file locks a node out, or exposes a protected key.
pub(super) fn check_changes(
    hosts: &[Host<'_>],
    status: Option<&ClusterStatus>,
) -> Result<(), DeploymentError> {
    let mut installed = hosts.iter().map(installed_keys).collect::<Vec<_>>();
    // A host without a root key, such as a new one, has nothing to compare with.
    installed.retain(|keys| !keys.is_empty());

    for host in hosts {
        let has_changed = host
            .root_key_file()
            .is_some_and(|file| host.changes().contains(&&*file));
        if let Some(file) = parse(host, &host.wanted)?
            && has_changed
            && let Some(problem) = problem_of_new_file(&file.protections(), &installed, status)
        {
            return Err(refused(&format!("{} would get {problem}", host.name)));
        }
    }
    Ok(())
}

/// Describes why no host may get a root key file with `keys`, or returns `None` if that is safe.
/// `installed` has the current keys of each host. `status` is `None` if no cluster responds.
fn problem_of_new_file(
    keys: &[KeyProtection],
    installed: &[Vec<KeyProtection>],
    status: Option<&ClusterStatus>,
) -> Option<String> {
    let some_host_protects_all = installed.iter().any(|host_keys| !has_plain_key(host_keys));
    if some_host_protects_all && has_plain_key(keys) {
        return Some("a plain root key, but the hosts have protected ones".to_owned());
    }

    // The remaining checks only apply to a running cluster.
    let active = &status?.root_key.key_id;
    if keys.iter().all(|key| key.id().to_string() != *active) {
        return Some(format!(
            "a file without the active root key {active}; to replace that key, use \
             rotate-root-key.yml"
        ));
    }

    let first = keys[0].id();
    let some_host_lacks_first = installed.iter().any(|host_keys| !has_key(host_keys, first));
    some_host_lacks_first.then(|| {
        format!(
            "root key {first} as its first one, before all hosts have that key; deploy it as the \
             second line first"
        )
    })
}

/// Stores every root key that one of the `hosts` has or gets in the archive of `directory`.
pub(super) fn archive(directory: &Path, hosts: &[Host<'_>]) -> Result<(), DeploymentError> {
    for host in hosts {
        for file in installed_files(host)
            .into_iter()
            .chain(parse(host, &host.wanted)?)
        {
            root_key_archive::add(directory, &file)?;
        }
    }
    Ok(())
}

/// Returns a note for each archived file with the plain text of a key that the `hosts` protect.
pub(super) fn notes(directory: &Path, hosts: &[Host<'_>]) -> Vec<String> {
    let protected = hosts
        .iter()
        .flat_map(installed_keys)
        .filter(|key| !is_plain(key))
        .map(|key| key.id())
        .collect::<Vec<_>>();

    let mut archive = root_key_archive::read(directory);
    archive.retain(|(_, file)| {
        file.keys()
            .any(|(key, _)| is_plain(&key) && protected.contains(&key.id()))
    });
    archive
        .iter()
        .map(|(path, _)| {
            format!(
                "'{}' has the root key in plain text; move it offline, to a safe place",
                path.display()
            )
        })
        .collect()
}

/// Warns if the new files have other key shares for a root key, as after the key was split into
/// shares again. Returns `None` if the present shares stay valid.
pub(super) fn shares_note(hosts: &[Host<'_>]) -> Option<String> {
    hosts.iter().find_map(|host| {
        let wanted = parse(host, &host.wanted).ok()??.protections();
        let installed = installed_keys(host);
        let changed = installed.iter().find(|old| {
            old.shares().is_some()
                && wanted
                    .iter()
                    .any(|new| new.id() == old.id() && new.shares() != old.shares())
        })?;
        Some(format!(
            "WARNING: the nodes will reject the present key shares of root key {}. The file that \
             accepts them is kept in 'root-keys'",
            changed.id()
        ))
    })
}

/// Returns a note if the new files may undo a rotation, or leave one unfinished. `has_cluster` is
/// whether a cluster responds.
pub(super) fn rotation_note(hosts: &[Host<'_>], has_cluster: bool) -> Option<String> {
    hosts.iter().find_map(|host| {
        let wanted = parse(host, &host.wanted).ok()??.protections();
        let current_id = installed_keys(host).first()?.id();

        // With a running cluster, `check_changes` has verified that the active key stays.
        if !has_cluster && !has_key(&wanted, current_id) {
            return Some(dropped_key_note(current_id, wanted[0].id()));
        }
        several_keys_note(&wanted)
    })
}

/// Describes a change of the hosts' first root key while no cluster responds. An operator does that
/// to restore an old snapshot, which needs a former key.
fn dropped_key_note(current_id: RootKeyId, next_id: RootKeyId) -> String {
    format!(
        "the hosts change from root key {current_id} to {next_id}. If that is a former key, rotate \
         again after the restore. Newer snapshots need {current_id}, which is kept in 'root-keys'"
    )
}

/// Returns a note if a file has different `keys`, as it does in the middle of a rotation.
fn several_keys_note(keys: &[KeyProtection]) -> Option<String> {
    let has_several = keys.iter().any(|key| key.id() != keys[0].id());
    has_several.then(|| {
        "the nodes have several root keys; if rotate-root-key.yml was interrupted, repeat it"
            .to_owned()
    })
}

/// Sets each host's wanted root key file to its content at `stage`. Skips a host that an
/// interrupted run has already taken to a later stage.
///
/// `new_file` has the new key, and is `None` if the operator has named none.
/// `former` has the IDs of the root keys that earlier rotations have replaced.
pub(super) fn advance(
    hosts: &mut [Host<'_>],
    stage: RotationStage,
    new_file: Option<&Path>,
    status: &ClusterStatus,
    former: &[String],
) -> Result<(), DeploymentError> {
    let Some(new_file) = new_file else {
        return Err(refused(
            "create a key with 'kes cluster root-key new --out new.key', and add '-e \
             kes_new_root_key=new.key'",
        ));
    };

    let new_file = RootKeyFile::read("kes_new_root_key", new_file)
        .map_err(|error| refused(&error.to_string()))?;
    let [(new, new_line)] = &new_file.keys().collect::<Vec<_>>()[..] else {
        return Err(refused(
            "the file of 'kes_new_root_key' must have exactly one key",
        ));
    };
    if former.contains(&new.id().to_string()) {
        return Err(refused(&format!(
            "a rotation has replaced root key {}; create a new one",
            new.id()
        )));
    }

    for host in hosts {
        let (Some(name), Some(file)) = (host.root_key_file(), parse(host, &host.wanted)?) else {
            return Err(refused(&format!(
                "the root key of {} is not a file of the directory; follow 'Rotate by hand' in \
                 operate/root-key.md",
                host.name
            )));
        };

        let keys = file.protections();
        check_rotation(&keys, new, status)?;
        let is_past_stage = stage_of(&keys, new.id()).is_some_and(|reached| reached > stage);
        if is_past_stage {
            continue;
        }

        let other_lines = file
            .keys()
            .filter(|(key, _)| key.id() != new.id())
            .map(|(_, line)| line)
            .collect::<Vec<_>>();
        if stage == RotationStage::DropFormer {
            // The file already has only the new key.
            if other_lines.is_empty() {
                continue;
            }
            if needs_former_key(status) {
                return Err(refused(
                    "the cluster still needs the former root key; repeat the playbook",
                ));
            }
        }

        host.wanted
            .insert(name, content_at(stage, new_line, &other_lines));
    }
    Ok(())
}

/// Returns the content of a root key file at `stage`. `new_line` has the new key, and `other_lines`
/// are the file's current lines with other keys.
fn content_at(stage: RotationStage, new_line: &str, other_lines: &[&str]) -> SecretBytes {
    let mut lines = match stage {
        // The first line has the active key. Any further key is left from an earlier attempt, and a
        // node may have rejected it, so drop it.
        RotationStage::AddKey => vec![other_lines[0], new_line],
        RotationStage::PreferKey => [&[new_line][..], other_lines].concat(),
        RotationStage::DropFormer => vec![new_line],
    };

    // End the file with a line break.
    lines.push("");
    SecretBytes::new(lines.join("\n").into_bytes())
}

/// Returns whether a member may have records that only the former root key opens.
fn needs_former_key(status: &ClusterStatus) -> bool {
    status.root_key.rotating || !status.root_key.old_records.is_empty()
}

/// Returns how far a file with `keys` is in the rotation to `new`, or `None` if it lacks that key.
fn stage_of(keys: &[KeyProtection], new: RootKeyId) -> Option<RotationStage> {
    Some(match keys.iter().position(|key| key.id() == new)? {
        0 if keys.len() == 1 => RotationStage::DropFormer,
        0 => RotationStage::PreferKey,
        _ => RotationStage::AddKey,
    })
}

/// Checks that the playbook can rotate from a file with `keys` to the key `new`.
fn check_rotation(
    keys: &[KeyProtection],
    new: &KeyProtection,
    status: &ClusterStatus,
) -> Result<(), DeploymentError> {
    if keys.iter().chain([new]).any(|key| key.shares().is_some()) {
        return Err(refused(
            "the root key has key shares, which their holders must enter; follow 'Change the \
             people' in deploy/key-shares.md",
        ));
    }

    let first = keys[0].id();
    let root = &status.root_key;
    let is_first_key_active = first.to_string() == root.key_id && !root.rotating;
    // `old_records` names the members that still have records of a former key.
    let is_other_key_needed = keys.len() > 1 && !root.old_records.is_empty();
    let is_last_rotation_finished = is_first_key_active && !is_other_key_needed;

    // The playbook may continue its own rotation, but must not begin one during another.
    let continues_own_rotation = first == new.id();
    if !continues_own_rotation && !is_last_rotation_finished {
        return Err(refused(&format!(
            "the rotation to root key {first} is unfinished; repeat it with that key, which is in \
             the folder 'root-keys'"
        )));
    }
    Ok(())
}

/// Describes which members may still have records of the former root key on their disks, or returns
/// `None` if none has.
pub(super) fn unfinished_erasure(status: &ClusterStatus) -> Option<String> {
    let names = &status.root_key.old_records;
    let copies = names
        .iter()
        .filter_map(|name| status.member(name))
        .flat_map(|member| {
            member
                .blocking_copies()
                .map(|path| format!("{path} on {}", member.name))
        })
        .collect::<Vec<_>>();

    let remedy = if copies.is_empty() {
        "repeat the playbook later".to_owned()
    } else {
        format!(
            "move {} off the host, and repeat the playbook; see 'Archive old data' in \
             operate/backup.md",
            copies.join(", ")
        )
    };
    (!names.is_empty()).then(|| format!("{} still need the former key; {remedy}", names.join(", ")))
}
