//! `kes cluster root-key`, which creates, [wraps](keswick_crypto::at_rest::WrappedRootKey) and
//! rotates the key that encrypts all records of a cluster.

use std::path::Path;

use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_base::text::printable::escape_path;
use keswick_client::Client;
use keswick_client::unchecked::Unchecked;
use keswick_crypto::at_rest::{RootKey, ShareSetMetadata, WrappedRootKey};
use keswick_deployment::directory::comparison::{Comparison, DifferenceKind};
use keswick_deployment::recovery::save::check_next_root_key;
use keswick_node::{KeyProtection, NodeError, OpenedRootKey, RootKeyFile, RootKeySettings};
use zeroize::Zeroizing;

use super::args::{RootKeyNewArgs, RootKeyRotateArgs, RootKeyWrapArgs};
use super::{json_text, required_config, rows, snapshot};
use crate::args::positional::Arguments;
use crate::failure::IdentityError;
use crate::failure::{Failure, OrFailure};
use crate::loaded_directory;
use crate::runtime::block_on;
use crate::terminal::output::{Output, Style, print_labeled_error, print_note, print_warnings};
use crate::terminal::progress::with_progress;
use crate::unchecked::print_notice;

/// Runs `kes cluster root-key new`. With `--config`, outputs the new key only in wrapped form.
pub(super) fn create(args: &RootKeyNewArgs) -> Result<(), Failure> {
    let output = Output::detect_captured();
    let key = RootKey::generate().map_err(IdentityError::from)?;
    if let Some(config) = &args.config {
        let wrapped = with_settings(Some(config), async |settings| {
            wrap_key(settings, &key.into(), &args.service, None).await
        })?;
        return print_wrapped(&output, &[wrapped], args.out.as_deref(), args.json);
    }

    print_key(
        &output,
        &key,
        args.out.as_deref(),
        NEW_KEY_ADVICE,
        args.json,
    )
}

/// Prints a plain root key, or writes it to the new file `out`. `json` has no effect with `out`.
pub(super) fn print_key(
    output: &Output,
    key: &RootKey,
    out: Option<&Path>,
    advice: Advice,
    json: bool,
) -> Result<(), Failure> {
    let protection = KeyProtection::Plain(key.id());
    let key = key.to_text();
    let text = match out {
        None if json => return output.print_fields(&[("root_key", key.expose())]),
        Some(path) => {
            let text = write_key_file(output, path, &key, advice)?;
            print_note(&protection.to_string());
            text
        }
        None => format_key(output, &key, advice),
    };
    output.print(&text)
}

/// Advice for the user after a root key was written to a file or printed on the terminal.
#[derive(Clone, Copy)]
pub(super) struct Advice {
    pub(super) in_file: &'static str,
    pub(super) on_screen: &'static str,
}

const NEW_KEY_ADVICE: Advice = Advice {
    in_file: "Copy it to every node of the cluster, and to a safe place: without it, nobody can \
              read\n\
              the cluster's data or its snapshots.\n",
    on_screen: "It is shown only once. Anyone who has it can read all keys of a cluster, and \
                nobody can\n\
                without it; keep it secret, and keep a copy.\n",
};

/// Runs `kes cluster root-key wrap`.
pub(super) fn wrap(args: &RootKeyWrapArgs) -> Result<(), Failure> {
    const COMMAND: &str = "kes cluster root-key wrap";

    Arguments::new(COMMAND, &args.rest).finish()?;
    let config = required_config(COMMAND, args.config.as_deref())?;

    let output = Output::detect_captured();
    let wrapped = with_settings(Some(config), async |settings| {
        let file = args
            .key
            .as_deref()
            .map(|path| RootKeyFile::read("--key", path))
            .transpose()?;

        let mut wrapped = Vec::new();
        // Without `--key`, this opens the node's own root keys. Each key has its own result.
        for key in settings.open(file).await? {
            wrapped.push(wrap_key(settings, &key?, &args.service, None).await?);
        }
        Ok(wrapped)
    })?;
    print_wrapped(&output, &wrapped, args.out.as_deref(), args.json)
}

/// Runs `work` with the root key settings of the configuration file `config`, and blocks until it
/// has finished.
pub(super) fn with_settings<T>(
    config: Option<&Path>,
    work: impl AsyncFnOnce(&RootKeySettings) -> Result<T, NodeError>,
) -> Result<T, Failure> {
    block_on(async {
        let task = async { work(&RootKeySettings::load(config)?).await };
        task.await
            .map_err(|error| Failure::Refused(error.to_string()))
    })
}

/// Wraps a root key like [`RootKeySettings::wrap`], and prints the warnings. `services` are the
/// unseal services that the user has chosen. `new_shares` describes the key shares if the key has
/// just been split; otherwise the key keeps the shares that it has.
pub(super) async fn wrap_key(
    settings: &RootKeySettings,
    key: &OpenedRootKey,
    services: &[String],
    new_shares: Option<&ShareSetMetadata>,
) -> Result<WrappedRootKey, NodeError> {
    let (wrapped, warnings) = settings.wrap(key, services, new_shares).await?;
    for warning in warnings {
        print_labeled_error("WARNING:", &warning);
    }
    Ok(wrapped)
}

/// Prints wrapped root keys, or writes them to a new file. The file is world-readable, because
/// wrapped keys are not secret.
pub(super) fn print_wrapped(
    output: &Output,
    keys: &[WrappedRootKey],
    out: Option<&Path>,
    json: bool,
) -> Result<(), Failure> {
    let lines: String = keys.iter().map(|key| key.to_text() + "\n").collect();
    if let Some(path) = out {
        files::write_public(path, lines.as_bytes(), /* replace */ false)?;
    }

    for key in keys {
        print_note(&KeyProtection::Wrapped(key.clone()).to_string());
    }

    let Some(path) = out else {
        return if json {
            output.print_json(
                &serde_json::json!({ "wrapped_root_keys": lines.lines().collect::<Vec<_>>() }),
                /* may_indent */ true,
            )
        } else {
            output.print(&lines)
        };
    };
    if output.terminal {
        output.print(&format!(
            "Stored at: {}. Copy it to every node as its root key.\n",
            escape_path(path)
        ))?;
    }
    Ok(())
}

/// Writes the root key to a new file and returns the message to print. Never overwrites a file,
/// because losing a root key means losing all keys.
fn write_key_file(
    output: &Output,
    path: &Path,
    key: &SecretString,
    advice: Advice,
) -> Result<Zeroizing<String>, Failure> {
    let line = Zeroizing::new(format!("{}\n", key.expose()));
    files::write_private(path, line.as_bytes(), /* replace */ false)?;

    let text = if output.terminal {
        format!(
            "The root key is stored at: {}\n\n{}",
            escape_path(path),
            advice.in_file
        )
    } else {
        String::new()
    };
    Ok(Zeroizing::new(text))
}

/// Formats the root key for printing. Adds advice for the user if the output is a terminal.
fn format_key(output: &Output, key: &SecretString, advice: Advice) -> Zeroizing<String> {
    let text = if output.terminal {
        format!(
            "Your root key:\n\n   {}\n\n{}",
            output.paint(Style::BOLD, key.expose()),
            advice.on_screen
        )
    } else {
        format!("{}\n", key.expose())
    };
    Zeroizing::new(text)
}

/// Makes the cluster re-encrypt all records with its next root key, which the nodes must have
/// loaded already. Then saves a snapshot file if `--save` is given. Returns the text to print.
pub(super) async fn rotate(
    client: &Client,
    output: &Output,
    args: &RootKeyRotateArgs,
) -> Result<String, Failure> {
    let directory = loaded_directory::find(args.directory.path.as_deref())?;
    if let Some(directory) = directory.as_deref().filter(|_| !args.force) {
        check_next_root_key(directory, client).await?;
    }
    let summary = with_progress(
        "Rotating the root key",
        client.rotate_root_key(args.allow_former_key),
    )
    .await
    .or_failure("failed to rotate the root key: ")?;

    if let Some(directory) = directory {
        warn_if_directory_differs(&directory, client).await;
    }

    let (store_config, force, json) = (None, false, false);
    let snapshot_text = match &args.save {
        Some(path) => snapshot::save(client, output, path, store_config, force, json)
            .await
            .map_err(|error| {
                error.explained(|error| format!("the root key was rotated, but: {error}"))
            })?,
        None => "Older snapshots still need the former root key. Save a new one with 'kes cluster \
                 snapshot save'.\n"
            .to_owned(),
    };

    if !output.terminal {
        return json_text(output, &summary);
    }

    let values = [
        ("Root key", summary.key_id),
        ("Epoch", summary.epoch.to_string()),
        ("Re-encrypted", summary.resealed.to_string()),
    ];
    Ok(format!(
        "{}\n{snapshot_text}Keep the former root key in the nodes' files until 'kes cluster \
         status' names no members with older records.\n",
        rows(output, &values)
    ))
}

/// Warns if the root keys or other secrets in the `directory` of `kes init` differ from those of
/// the nodes.
async fn warn_if_directory_differs(directory: &Path, client: &Client) {
    match Comparison::with_client(directory, client).await {
        Ok(Some(comparison)) => print_warnings(comparison.warnings(&[DifferenceKind::Secret])),
        // The directory belongs to another cluster.
        Ok(None) => {}
        Err(reason) => {
            print_notice(
                Unchecked::Unfinished(reason).notice("whether the directory has the new root key"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::terminal::output::ColorSupport;

    const PIPE: Output = Output {
        terminal: false,
        palette: ColorSupport::None,
        width: None,
    };
    const TERMINAL: Output = Output {
        terminal: true,
        palette: ColorSupport::None,
        width: None,
    };

    fn key() -> SecretString {
        SecretString::new("kes:root:v1:x".to_owned())
    }

    #[test]
    fn a_pipe_gets_the_bare_key() {
        assert_eq!(
            &*format_key(&PIPE, &key(), NEW_KEY_ADVICE),
            "kes:root:v1:x\n"
        );
        let text = format_key(&TERMINAL, &key(), NEW_KEY_ADVICE);
        assert!(text.starts_with("Your root key:\n\n   kes:root:v1:x\n\nIt is shown only once."));
    }

    #[test]
    fn the_key_file_is_private_and_never_overwritten() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("root.key");
        assert_eq!(
            &*write_key_file(&PIPE, &path, &key(), NEW_KEY_ADVICE).expect("written"),
            ""
        );
        let content = std::fs::read_to_string(&path).expect("read");
        assert_eq!(content, "kes:root:v1:x\n");
        let mode = std::fs::metadata(&path)
            .expect("metadata")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        let error = write_key_file(&TERMINAL, &path, &key(), NEW_KEY_ADVICE).expect_err("refused");
        let expected = format!("open {}: file exists", path.display());
        assert_eq!(error.to_string(), expected);
        std::fs::remove_file(&path).expect("removed");
        let text = write_key_file(&TERMINAL, &path, &key(), NEW_KEY_ADVICE).expect("written");
        let first_line = format!("The root key is stored at: {}\n\n", path.display());
        assert!(text.starts_with(&first_line) && !text.contains("kes:root"));
    }
}
