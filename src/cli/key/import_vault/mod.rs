//! `kes key import-vault`, which copies keys from a transit engine into a cluster.
//!
//! A *transit engine* holds the encryption and signing keys of the
//! [source server](crate::vault_source::Source), and a *transit mount* is the path of one such
//! engine. The cluster can serve several mounts, but all of them share one set of keys.
//!
//! The command keeps no state: each key is created in one step, and a repeated run compares the
//! keys that exist.

pub(super) mod args;
mod copy;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use keswick_base::text::quoting::quote;
use keswick_client::concurrent_reads::keys::{KEYSTORE_RATE, describe_each};
use keswick_client::{Client, ClientError};
use keswick_providers::vault::TransitSource;
use keswick_wire::key::KeyDescription;

use self::args::ImportVaultArgs;
use self::copy::Copier;
use crate::connect;
use crate::failure::Failure;
use crate::glob::Glob;
use crate::terminal::output::print_note;
use crate::unchecked::OrReport as _;
use crate::vault_source::{copy_all, note_only_in_cluster};

const COMMAND: &str = "kes key import-vault";

/// Maximum number of the cluster's other keys that are described, to find those from Vault.
const DESCRIBED_KEYS_MAX: usize = 5000;

/// Runs `kes key import-vault`.
pub(super) async fn run(args: &ImportVaultArgs) -> Result<(), Failure> {
    let mounts = args
        .mount
        .iter()
        .flat_map(|list| list.split(','))
        .map(|mount| mount.trim().trim_matches('/'))
        .collect::<BTreeSet<_>>();

    let source = args.source.read(COMMAND)?;
    let sources: Vec<_> = mounts
        .iter()
        .map(|mount| source.open(mount).map(TransitSource))
        .collect::<Result<_, _>>()?;

    let cluster = &connect::connect(&args.connection)?.client;
    compare_mounts(cluster, &mounts).await;

    let copiers = mounts
        .into_iter()
        .zip(sources.into_iter().map(|source| Copier {
            source,
            cluster,
            args,
        }))
        .collect::<BTreeMap<_, _>>();

    let patterns = parse_patterns(args)?;
    let names = select_names(&copiers, &patterns).await?;
    note_keys_deleted_at_source(cluster, &names, &patterns).await;
    print_note(
        "new and rewrapped ciphertexts are about 24 characters longer than the source's; make \
         sure that they fit where clients store them",
    );

    let copies = names
        .iter()
        .map(|(name, mount)| (name.clone(), copiers[mount].copy(name)));
    copy_all("Key", args.json, copies).await
}

/// Parses the name patterns, and returns each with its text.
fn parse_patterns(args: &ImportVaultArgs) -> Result<Vec<(&str, Glob)>, Failure> {
    args.rest
        .iter()
        .map(|text| match Glob::parse(text) {
            Ok(pattern) => Ok((text.as_str(), pattern)),
            Err(error) => Err(Failure::usage(COMMAND, format!("{error} {}", quote(text)))),
        })
        .collect()
}

/// Returns whether one of the `patterns` matches `name`. Without patterns, every name is selected.
fn is_selected(patterns: &[(&str, Glob)], name: &str) -> bool {
    patterns.is_empty() || patterns.iter().any(|(_, pattern)| pattern.matches(name))
}

/// Prints a note about the selected keys that were imported from Vault and are still enabled, but
/// that the source server no longer has. `source_names` must be sorted. Signing keys are left out,
/// because they don't record where they came from.
async fn note_keys_deleted_at_source(
    cluster: &Client,
    source_names: &[(String, &str)],
    patterns: &[(&str, Glob)],
) {
    let note_not_checked = |reason: &dyn Display| {
        print_note(&format!(
            "not checked whether the source has deleted keys that were copied earlier: {reason}"
        ));
    };

    let mut other_names = match cluster.list_keys("").await {
        Ok(names) => names,
        Err(error) => return note_not_checked(&error),
    };
    other_names.retain(|name| {
        let position = source_names.binary_search_by(|(source_name, _)| source_name.cmp(name));
        position.is_err() && is_selected(patterns, name)
    });
    if other_names.len() > DESCRIBED_KEYS_MAX {
        return note_not_checked(
            &"the cluster has too many other keys; select fewer with a pattern",
        );
    }

    let mut imported_names = Vec::new();
    let receive = async |name: &str, key: Result<KeyDescription, ClientError>| {
        match key {
            Ok(key) if key.imported.is_some() && key.state.is_enabled() => {
                imported_names.push(name.to_owned());
            }
            Err(error) if error.status() != Some(404) => return Err(error),
            // The key is not from Vault, is disabled, or was removed after the listing.
            Ok(_) | Err(_) => {}
        }
        Ok(())
    };
    if let Err(error) = describe_each(cluster, &other_names, KEYSTORE_RATE, receive).await {
        note_not_checked(&error);
    }

    note_only_in_cluster("keys from Vault", &imported_names, "see 'kes key disable'");
}

/// Warns of mounts that only the command or only the cluster names.
async fn compare_mounts(cluster: &Client, copied_mounts: &BTreeSet<&str>) {
    let served_mounts = match cluster.transit_mounts().await {
        // The transit API is disabled, or has another address.
        Err(error) if matches!(error.status(), Some(404 | 421)) => {
            return print_note(
                "could not check the cluster's mounts: it serves no transit API here",
            );
        }
        served_mounts => served_mounts.or_report("the cluster's mounts"),
    };
    let Some(served_mounts) = served_mounts else {
        return;
    };

    let served_mounts = served_mounts
        .iter()
        .map(String::as_str)
        .collect::<BTreeSet<_>>();
    for mount in served_mounts.difference(copied_mounts) {
        print_note(&format!(
            "the cluster also serves the mount {}; if the source has it, add it with --mount",
            quote(mount)
        ));
    }
    for mount in copied_mounts.difference(&served_mounts) {
        print_note(&format!(
            "the cluster does not serve the mount {}; add it to 'transit.mount' if clients use it",
            quote(mount)
        ));
    }
}

/// Returns the key names that match the patterns, sorted and each with its mount. Fails for a mount
/// without keys, for a pattern without a match, and for a name that several mounts have.
async fn select_names<'a>(
    copiers: &BTreeMap<&'a str, Copier<'_>>,
    patterns: &[(&str, Glob)],
) -> Result<Vec<(String, &'a str)>, Failure> {
    let mut names = Vec::new();
    for (mount, copier) in copiers {
        let mount_names = copier
            .source
            .names()
            .await
            .map_err(|error| Failure::Refused(format!("source: {error}")))?
            .ok_or_else(|| {
                Failure::Refused(format!(
                    "the source has no keys at the mount {}",
                    quote(mount)
                ))
            })?;
        names.extend(mount_names.into_iter().map(|name| (name, *mount)));
    }

    for (text, pattern) in patterns {
        if !names.iter().any(|(name, _)| pattern.matches(name)) {
            return Err(Failure::Refused(format!(
                "no key of the source matches {}",
                quote(text)
            )));
        }
    }

    names.retain(|(name, _)| is_selected(patterns, name));
    names.sort();

    let duplicates = names.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    let conflicts = duplicates
        .map(|pair| {
            format!(
                "\n  {} at {} and {}",
                quote(&pair[0].0),
                quote(pair[0].1),
                quote(pair[1].1)
            )
        })
        .collect::<Vec<_>>();
    if conflicts.is_empty() {
        Ok(names)
    } else {
        Err(Failure::Refused(format!(
            "conflict: all mounts of the cluster have the same keys, but these names occur twice \
             at the source. Nothing was changed; see 'Conflicts' in deploy/from-vault.md{}",
            conflicts.concat()
        )))
    }
}
