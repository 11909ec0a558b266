//! Replaces the TLS key pairs of the nodes in a directory of `kes init`, and keeps the former ones.

use std::fs;
use std::path::{Path, PathBuf};

use keswick_base::clock::Timestamp;
use keswick_base::os::files;
use keswick_base::text::quoting::quote;
use keswick_crypto::tls::authority::{Authority, ServerNames, has_keswick_issuer};
use keswick_crypto::tls::certificate::not_after;

use super::certificates::{
    AUTHORITY_FILE, CERTIFICATE_FILE, Certificate, KEY_FILE, encode_certificates, expiry, names_of,
    new_key_pair, read_certificates, trusted_authority, verifies,
};
use super::node_config::NodeConfig;
use super::refused;
use crate::DeploymentError;
use crate::environment_file::SERVER_CERTIFICATES;

/// Folder for the replaced key pairs, which are named `NODE.NUMBER.crt` and `NODE.NUMBER.key`. It
/// is outside the nodes' directories, which are installed as a whole.
pub const FORMER_PAIRS: &str = "former-certificates";

/// Returns the number and the certificate file of each replaced key pair of the node `name`.
pub fn former(directory: &Path, name: &str) -> Result<Vec<(u32, PathBuf)>, DeploymentError> {
    let folder = directory.join(FORMER_PAIRS);
    if !files::exists(&folder)? {
        return Ok(Vec::new());
    }

    let entries = fs::read_dir(&folder).map_err(files::failed("open", &folder))?;
    let certificates = entries
        .flatten()
        .filter_map(|entry| {
            let file = entry.file_name();
            let number = file
                .to_str()?
                .strip_prefix(name)?
                .strip_prefix('.')?
                .strip_suffix(".crt")?;
            Some((number.parse().ok()?, entry.path()))
        })
        .collect();
    Ok(certificates)
}

/// Gives `node` a new key pair for its former names and the `added_names`, and keeps a copy of the
/// old pair. Returns a message for the user.
pub fn renew(
    directory: &Path,
    node: &NodeConfig,
    authority: &Authority,
    added_names: &[String],
    warnings: &mut Vec<String>,
) -> Result<String, DeploymentError> {
    let key_file = node.directory.join(KEY_FILE);
    let certificate_file = node.directory.join(CERTIFICATE_FILE);
    let old = read_certificates(&certificate_file)?;
    let names = ServerNames::of(&old[0])?;
    let names = added_names
        .iter()
        .fold(names, |names, name| names.with(name));
    let (key, chain) = new_key_pair(Some(authority), &names, warnings)?;

    let name = node.node()?.name;
    // Keep the old pair under the next free number.
    let last = former(directory, &name)?.into_iter().max();
    let number = last.map_or(1, |(last, _)| last.saturating_add(1));
    let folder = directory.join(FORMER_PAIRS);
    let copies = [
        (
            folder.join(format!("{name}.{number}.crt")),
            files::read_text(&certificate_file)?,
        ),
        (
            folder.join(format!("{name}.{number}.key")),
            files::read_text(&key_file)?,
        ),
    ];
    let missing_folder = (!folder.is_dir()).then_some(folder);
    files::create_tree(missing_folder.as_slice(), &copies)?;

    files::rewrite_all(&[
        (&certificate_file, &encode_certificates(&chain)),
        (&key_file, key.expose()),
    ])?;
    Ok(format!(
        "Renewed {name} until {}, for {}",
        expiry(&chain[0])?,
        quote(&names.to_list().join(", "))
    ))
}

/// Returns whether `chain` is from an authority that once signed for `node` in this `directory`,
/// and that clients no longer trust. This happens if the authority is replaced while the node is
/// not a member.
pub fn is_from_dropped_authority(
    directory: &Path,
    node: &NodeConfig,
    chain: &[Certificate],
) -> bool {
    let trusted = read_certificates(&directory.join(SERVER_CERTIFICATES)).unwrap_or_default();
    // The old authority counts as dropped only if the directory has a trusted one that replaces it.
    let has_successor = trusted_authority(directory).is_ok_and(|authority| authority.is_some());
    if !has_successor
        || !has_keswick_issuer(&chain[0])
        || verifies(&trusted, chain, /* host */ None)
    {
        return false;
    }

    // Look for the authority, which ends a chain, in the current and former chains of the node.
    // Skip the files that can't be read.
    let former_pairs = node
        .node()
        .and_then(|location| former(directory, &location.name))
        .unwrap_or_default();
    former_pairs
        .into_iter()
        .map(|(_, path)| path)
        .chain([node.directory.join(CERTIFICATE_FILE)])
        .filter_map(|path| read_certificates(&path).ok())
        .any(|stored_chain| stored_chain.last() == chain.last())
}

/// Renews the key pair of a `node` that is about to be added, if clients would reject it. The node
/// is either a former member, whose certificate must also have all the `names`, or a new node whose
/// folder exists already. Returns a message for the user, or `None` if the pair stays.
pub fn renew_if_rejected(
    directory: &Path,
    node: &NodeConfig,
    names: &[String],
    warnings: &mut Vec<String>,
) -> Result<Option<String>, DeploymentError> {
    // A node that is configured with other TLS files would not use a renewed pair.
    if node.runs_on_this_machine()? && !node.reads_own_key_pair() {
        return Ok(None);
    }

    let file = node.directory.join(CERTIFICATE_FILE);
    let chain = read_certificates(&file)?;
    let trusted = read_certificates(&directory.join(SERVER_CERTIFICATES))?;
    let is_trusted = verifies(&trusted, &chain, /* host */ None);
    let has_expired = not_after(&chain[0]).is_ok_and(|end| end < Timestamp::now().seconds);
    let current_names = names_of(&chain[0]);
    let lacks_name = names.iter().any(|name| !current_names.contains(name));
    let is_former_member = node.is_marked_as_removed();

    let must_renew = if has_keswick_issuer(&chain[0]) {
        !is_trusted || has_expired || (is_former_member && lacks_name)
    } else {
        // The certificate is not from this program. A new node keeps it, because the operator may
        // have put it there on purpose.
        is_former_member && !is_trusted
    };
    if !must_renew {
        return Ok(None);
    }

    let authority = trusted_authority(directory)?.ok_or_else(|| {
        refused(&format!(
            "clients would reject '{}'. Put the current {AUTHORITY_FILE} back, or give the node a \
             key pair that {SERVER_CERTIFICATES} verifies",
            file.display()
        ))
    })?;
    renew(directory, node, &authority, names, warnings).map(Some)
}
