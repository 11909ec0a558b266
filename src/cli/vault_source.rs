//! What the two `import-vault` commands share: the connection to the source server, and the report.
//!
//! `kes key import-vault` copies keys, and `kes kv import-vault` copies key-value secrets. Both
//! copy from the source server into a cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Once;

use clap::Args;
use futures_util::{StreamExt as _, stream};
use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_base::text::lists::first_names;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_base::text::user_input::trim_input;
use keswick_client::ClientError;
use keswick_http_client::{RemoteError, Roots, TlsOptions};
use keswick_providers::vault::{SourceEngine, UnusableAddress};

use crate::failure::Failure;
use crate::terminal::output::{Output, print_note};

/// Number of keys or secrets that are copied at the same time.
const CONCURRENT_COPIES: usize = 8;

/// Result of a key or secret that the cluster lacks, that differs, or that could not be checked.
const FAILED: &str = "failed";

/// Result of a key or secret that is deleted on one side, or has no value.
const SKIPPED: &str = "skipped";

/// Explanation for [`CopyError::Removed`].
const REMOVED_REASON: &str =
    "it was removed in the cluster; restore it there, or copy it again with --include-removed";

/// Maximum number of names in a note.
const NOTED_NAMES_MAX: usize = 20;

/// The flags that name the source.
#[derive(Args)]
pub(crate) struct SourceFlags {
    /// Address of Vault or OpenBao
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// File with the token for the source; overrides VAULT_TOKEN
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Also copy what was removed in the cluster and can still be restored there
    #[arg(long)]
    pub(crate) include_removed: bool,
}

impl SourceFlags {
    /// Reads the address and the token for `command`.
    pub(crate) fn read(&self, command: &str) -> Result<Source<'_>, Failure> {
        let usage = |message| Failure::usage(command, message);

        // Don't fall back to `VAULT_ADDR`. The cluster serves Vault's API too, so the user may
        // already have pointed that variable at the cluster.
        let address = self
            .from
            .as_ref()
            .ok_or_else(|| usage("no source specified; use --from"))?;

        let token = match &self.token_file {
            Some(path) => Some(files::read_text(path)?),
            None => variable("TOKEN").map(SecretString::new),
        };
        let token = token
            .ok_or_else(|| usage("no token specified; set VAULT_TOKEN, or use --token-file"))?;

        let token = SecretString::new(trim_input(token.expose()).to_owned());
        Ok(Source {
            address,
            token,
            unusable_address: UnusableAddress::default(),
        })
    }
}

/// The *source server* of an import, which is Vault or OpenBao, and the token for it.
pub(crate) struct Source<'a> {
    address: &'a str,
    token: SecretString,
    unusable_address: UnusableAddress,
}

impl Source<'_> {
    /// Returns a client for the secrets engine at the path `mount`, without connecting. The TLS
    /// settings and the namespace come from the environment.
    pub(crate) fn open(&self, mount: &str) -> Result<SourceEngine, Failure> {
        let path = |name| variable(name).map(Into::into);
        // The first variable that is set applies, in the same order as in Vault's own client.
        let roots = path("CACERT")
            .map(Roots::Only)
            .or_else(|| variable("CACERT_BYTES").map(Roots::OnlyPem))
            .or_else(|| path("CAPATH").map(Roots::Only));
        let tls = TlsOptions {
            roots: roots.unwrap_or(Roots::System),
            server_name: variable("TLS_SERVER_NAME"),
            client_certificate: path("CLIENT_CERT").zip(path("CLIENT_KEY")),
        };

        let mut source = SourceEngine::new(
            self.address,
            mount,
            &variable("NAMESPACE").unwrap_or_default(),
            self.token.clone(),
            tls,
        )
        .map_err(|problem| Failure::Refused(format!("invalid source: {problem}")))?;

        source.unusable_address = self.unusable_address.clone();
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

/// Why a key or secret was not copied, or its copy could not be verified.
pub(crate) enum CopyError {
    /// The problem concerns only this key or secret.
    Single(String),
    /// The source or the cluster would fail for all others too.
    Server(String),
    /// The key or secret was removed in the cluster, perhaps on purpose. This is no failure.
    Removed,
}

impl From<RemoteError> for CopyError {
    fn from(error: RemoteError) -> Self {
        // Vault reports many problems of a single key with the status 500.
        if error.is_refusal() || matches!(error, RemoteError::Refused { status: 500, .. }) {
            Self::Single(format!("source: {error}"))
        } else {
            Self::Server(format!("source: {error}"))
        }
    }
}

impl From<ClientError> for CopyError {
    fn from(error: ClientError) -> Self {
        match error.status() {
            // An older server mistakes the request for the import of a plain key, and rejects it
            // because it names no cipher.
            Some(406) => Self::Server("the server is too old to import keys from Vault".to_owned()),
            _ if error.is_refusal() => Self::Single(format!("cluster: {error}")),
            _ => Self::Server(format!("cluster: {error}")),
        }
    }
}

/// The entry of one key or secret in the report.
pub(crate) struct CopyOutcome {
    /// What has happened, such as "copied".
    pub(crate) status: &'static str,
    /// Explanation that follows the status, if one is needed.
    pub(crate) remark: Option<String>,
}

impl CopyOutcome {
    /// Returns the outcome for a key or secret that is skipped for `reason`.
    pub(crate) fn skipped(reason: &str) -> Self {
        Self {
            status: SKIPPED,
            remark: Some(reason.to_owned()),
        }
    }
}

/// The result of copying one key or secret.
pub(crate) type CopyResult = Result<CopyOutcome, CopyError>;

/// Runs `copies`, each of which comes with the name of its key or secret, and prints the results in
/// order. `noun` is the capitalized word for what they copy.
///
/// Stops at the first [`CopyError::Server`]. After other errors it continues, and fails at the end.
pub(crate) async fn copy_all(
    noun: &str,
    json: bool,
    copies: impl ExactSizeIterator<Item = (String, impl Future<Output = CopyResult>)>,
) -> Result<(), Failure> {
    let total = copies.len();
    let copies = copies.map(async |(name, copy)| (name, copy.await));
    let mut copies = stream::iter(copies).buffered(CONCURRENT_COPIES).enumerate();

    let output = Output::detect();
    let mut counts = BTreeMap::<_, usize>::new();
    while let Some((index, (name, copy_result))) = copies.next().await {
        let (result, reason) = match copy_result {
            Ok(outcome) => (outcome.status, outcome.remark.unwrap_or_default()),
            Err(CopyError::Single(reason)) => (FAILED, reason),
            Err(CopyError::Removed) => (SKIPPED, REMOVED_REASON.to_owned()),
            Err(CopyError::Server(reason)) => {
                return Err(Failure::Refused(format!(
                    "stopped at the {} {}: {reason}. The command can be repeated",
                    noun.to_lowercase(),
                    quote(&name)
                )));
            }
        };
        *counts.entry(result).or_default() += 1;

        if json {
            output.print_fields(&[("name", &name), ("result", result), ("reason", &reason)])?;
        } else {
            let separator = if reason.is_empty() { "" } else { ": " };
            let number = index + 1;
            let line = format!("[{number}/{total}] {name}: {result}{separator}{reason}");
            output.print(&format!("{}\n", escape_for_display(&line)))?;
        }
    }

    if !json {
        let totals = counts
            .iter()
            .map(|(result, count)| format!("{count} {result}"))
            .collect::<Vec<_>>();
        output.print(&format!("{noun}s: {}\n", totals.join(", ")))?;
    }

    if counts.contains_key(FAILED) {
        Err(Failure::LeftOut)
    } else {
        Ok(())
    }
}

/// Prints a note with the `names` that only the cluster has, unless there are none. `noun` says
/// what they are, and `advice` how to stop their use.
pub(crate) fn note_only_in_cluster(noun: &str, names: &[String], advice: &str) {
    if names.is_empty() {
        return;
    }

    let names = first_names(names, NOTED_NAMES_MAX);
    print_note(&format!(
        "the cluster has {noun} that the source lacks: {names}. If they were deleted there, \
         they still work here; {advice}"
    ));
}
