//! `kes key import-vault`, which copies keys from a transit engine into a cluster.
//!
//! The command keeps no state: each key is created in one step, and a repeated run compares the
//! keys that exist.

pub(super) mod args;
mod copy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Once;

use futures_util::{StreamExt as _, stream};
use keswick_base::secret::SecretString;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::user_input::trim_input;
use keswick_client::Client;
use keswick_http_client::{RemoteError, Roots, TlsOptions};
use keswick_providers::vault::TransitSource;

use self::args::ImportVaultArgs;
use self::copy::{Copier, CopyError};
use crate::failure::Failure;
use crate::glob::Glob;
use crate::terminal::output::{Output, print_note, quote};
use crate::{connect, files};

const COMMAND: &str = "kes key import-vault";

/// Number of keys that are copied at the same time.
const CONCURRENT_KEYS: usize = 8;

/// Result of a key that is missing from the cluster, differs there, or could not be checked.
const FAILED: &str = "failed";

/// Runs `kes key import-vault`.
pub(super) async fn run(args: &ImportVaultArgs) -> Result<(), Failure> {
    let mounts = BTreeSet::from_iter(
        args.mount
            .iter()
            .flat_map(|list| list.split(','))
            .map(|mount| mount.trim().trim_matches('/')),
    );

    // Don't fall back to `VAULT_ADDR`, which may already name the cluster when the command is
    // repeated.
    let address = args
        .from
        .as_ref()
        .ok_or_else(|| Failure::usage(COMMAND, "no source specified; use --from"))?;
    let token = read_token(args)?;
    let sources: Vec<_> = mounts
        .iter()
        .map(|mount| open_source(address, mount, &token))
        .collect::<Result<_, _>>()?;

    let cluster = &connect::connect(&args.connection)?.client;
    compare_mounts(cluster, &mounts).await;

    let copiers =
        BTreeMap::from_iter(
            mounts
                .into_iter()
                .zip(sources.into_iter().map(|source| Copier {
                    source,
                    cluster,
                    args,
                })),
        );

    let names = select_names(&copiers, args).await?;
    let copies = names
        .iter()
        .map(async |(name, mount)| (name, copiers[mount].copy(name).await));
    let mut copies = stream::iter(copies).buffered(CONCURRENT_KEYS).enumerate();

    let output = Output::detect();
    let mut counts = BTreeMap::<_, usize>::new();
    while let Some((index, (name, copied))) = copies.next().await {
        let (result, reason) = match copied {
            Ok((result, losses)) => (result, losses.to_owned()),
            Err(CopyError::Key(reason)) => (FAILED, reason),
            Err(CopyError::Server(reason)) => {
                return Err(Failure::Refused(format!(
                    "stopped at the key {}: {reason}. The command can be repeated",
                    quote(name)
                )));
            }
        };
        *counts.entry(result).or_default() += 1;

        if args.json {
            output.print_fields(&[("name", name), ("result", result), ("reason", &reason)])?;
        } else {
            let separator = if reason.is_empty() { "" } else { ": " };
            let line = format!(
                "[{}/{}] {name}: {result}{separator}{reason}",
                index + 1,
                names.len()
            );
            output.print(&format!("{}\n", escape_for_display(&line)))?;
        }
    }

    if !args.json {
        let totals = Vec::from_iter(
            counts
                .iter()
                .map(|(result, count)| format!("{count} {result}")),
        );
        output.print(&format!("Keys: {}\n", totals.join(", ")))?;
    }

    match counts.contains_key(FAILED) {
        true => Err(Failure::LeftOut),
        false => Ok(()),
    }
}

fn read_token(args: &ImportVaultArgs) -> Result<SecretString, Failure> {
    let token = match &args.token_file {
        Some(path) => Some(files::read_text(path)?),
        None => variable("TOKEN").map(SecretString::new),
    };
    let token = token.ok_or_else(|| {
        Failure::usage(
            COMMAND,
            "no token specified; set VAULT_TOKEN, or use --token-file",
        )
    })?;
    Ok(SecretString::new(trim_input(token.expose()).to_owned()))
}

/// Warns of mounts that only the command or only the cluster names.
async fn compare_mounts(cluster: &Client, copied: &BTreeSet<&str>) {
    // The transit API may be disabled, or have another address.
    let Ok(served) = cluster.transit_mounts().await else {
        return;
    };

    let served = BTreeSet::from_iter(served.iter().map(String::as_str));
    for mount in served.difference(copied) {
        print_note(&format!(
            "the cluster also serves the mount {}; if the source has it, add it with --mount",
            quote(mount)
        ));
    }
    for mount in copied.difference(&served) {
        print_note(&format!(
            "the cluster does not serve the mount {}; add it to 'transit.mount' if clients use it",
            quote(mount)
        ));
    }
}

fn open_source(address: &str, mount: &str, token: &SecretString) -> Result<TransitSource, Failure> {
    let path = |name| variable(name).map(Into::into);
    let tls = TlsOptions {
        roots: path("CACERT").map_or(Roots::System, Roots::Only),
        client_certificate: path("CLIENT_CERT").zip(path("CLIENT_KEY")),
    };

    let source = TransitSource::new(
        address,
        mount,
        &variable("NAMESPACE").unwrap_or_default(),
        SecretString::new(token.expose().to_owned()),
        tls,
    );
    let mut source =
        source.map_err(|problem| Failure::Refused(format!("invalid source: {problem}")))?;

    source.on_wait = || {
        static NOTE: Once = Once::new();
        NOTE.call_once(|| {
            print_note(
                "the source limits the rate of requests; waiting whenever that is necessary",
            );
        });
    };
    Ok(source)
}

/// Returns the environment variable `BAO_<name>` or `VAULT_<name>`, or `None` if both are missing
/// or empty.
fn variable(name: &str) -> Option<String> {
    let value = |prefix| {
        std::env::var(format!("{prefix}_{name}"))
            .ok()
            .filter(|value| !value.is_empty())
    };
    value("BAO").or_else(|| value("VAULT"))
}

/// Returns the key names that match the patterns, each with its mount. Fails for a pattern without
/// a match, and for a name that several mounts have.
async fn select_names<'a>(
    copiers: &BTreeMap<&'a str, Copier<'_>>,
    args: &ImportVaultArgs,
) -> Result<Vec<(String, &'a str)>, Failure> {
    let mut names = Vec::new();
    for (mount, copier) in copiers {
        let listed = copier.source.names().await.map_err(|error| {
            Failure::Refused(match error {
                RemoteError::Refused { status: 404, .. } => {
                    format!("the source has no keys at the mount {}", quote(mount))
                }
                error => format!("source: {error}"),
            })
        })?;
        names.extend(listed.into_iter().map(|name| (name, *mount)));
    }

    let mut patterns = Vec::new();
    for text in &args.rest {
        let pattern = Glob::parse(text)
            .map_err(|error| Failure::usage(COMMAND, format!("{error} {}", quote(text))))?;
        if !names.iter().any(|(name, _)| pattern.matches(name)) {
            return Err(Failure::Refused(format!(
                "no key of the source matches {}",
                quote(text)
            )));
        }
        patterns.push(pattern);
    }

    names.retain(|(name, _)| {
        patterns.is_empty() || patterns.iter().any(|pattern| pattern.matches(name))
    });
    names.sort();

    let repeated = names.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    let conflicts = Vec::from_iter(repeated.map(|pair| {
        format!(
            "\n  {} at {} and {}",
            quote(&pair[0].0),
            quote(pair[0].1),
            quote(pair[1].1)
        )
    }));
    match conflicts.is_empty() {
        true => Ok(names),
        false => Err(Failure::Refused(format!(
            "conflict: all mounts of the cluster have the same keys, but these names occur twice \
             at the source. Nothing was changed; see 'Conflicts' in deploy/from-vault.md{}",
            conflicts.concat()
        ))),
    }
}
