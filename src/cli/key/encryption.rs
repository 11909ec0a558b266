//! The `kes key` subcommands that use a key: `encrypt`, `decrypt`, `dek`, `rewrap` and `hmac`.
//!
//! `dek` generates a data encryption key, and `rewrap` encrypts a ciphertext again with the latest
//! version of its key. The *context* is optional data that is bound to a ciphertext: decryption
//! needs the same context.

use std::io::{self, IsTerminal as _};
use std::path::Path;

use keswick_base::os::{files, input_file, system};
use keswick_base::secret::SecretBytes;
use keswick_base::text::quoting::quote;
use keswick_base::text::{base64, decoding};
use keswick_wire::response::parse_ciphertext;

use super::args::{InputFlag, KeyCipherArgs, KeyDecryptArgs, KeyDekArgs, KeyHmacArgs};
use crate::args::NamesArgs;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{Output, json_object, print_labeled_error, print_note};

/// Size up to which a message and its context fit into a request.
const MESSAGE_BYTES_MAX: usize = 749_970;

/// Size up to which a ciphertext and its context fit into a request.
const CIPHERTEXT_BYTES_MAX: usize = 1_499_970;

pub(super) const MESSAGE_IS_FILE_NAME: &str =
    "the message is the name of a file; for the content of that file, use --in";

pub(super) async fn encrypt(args: &KeyCipherArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes key encrypt", &args.keys.rest);
    let name = arguments.required("key name")?;
    let message = message(&mut arguments, &args.input)?;
    let context = arguments.base64("context", args.context.as_deref().unwrap_or_default())?;

    let client = connect::connect(&args.keys.connection)?.client;
    let ciphertext = client.encrypt(name, message.expose(), &context).await;
    let bytes = message.expose().len() + context.len();
    let ciphertext = explain_size(ciphertext, bytes, MESSAGE_BYTES_MAX)
        .or_failure(&failure_prefix("encrypt message", name))?;
    print_values(&args.keys, &[("ciphertext", &base64::encode(&ciphertext))])
}

pub(super) async fn hmac(args: &KeyHmacArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes key hmac", &args.keys.rest);
    let name = arguments.required("key name")?;
    let message = message(&mut arguments, &args.input)?;

    let client = connect::connect(&args.keys.connection)?.client;
    let hmac = client.hmac(name, message.expose()).await;
    let hmac = explain_size(hmac, message.expose().len(), MESSAGE_BYTES_MAX)
        .or_failure(&failure_prefix("compute HMAC", name))?;
    print_values(&args.keys, &[("hmac", &base64::encode(&hmac))])
}

pub(super) async fn decrypt(
    KeyDecryptArgs {
        out,
        force,
        cipher: args,
    }: &KeyDecryptArgs,
) -> Result<(), Failure> {
    let (name, ciphertext, context) = ciphertext_arguments("kes key decrypt", args)?;
    let client = connect::connect(&args.keys.connection)?.client;
    let plaintext = client.decrypt(name, &ciphertext, &context).await;
    let plaintext = explain_size(
        plaintext,
        ciphertext.len() + context.len(),
        CIPHERTEXT_BYTES_MAX,
    )
    .or_failure(&failure_prefix("decrypt ciphertext", name))?;

    match out {
        Some(path) if path.as_os_str() == "-" => Output::detect().print_bytes(plaintext.expose()),
        Some(path) => Ok(files::write_private(path, plaintext.expose(), *force)?),
        None => print_values(
            &args.keys,
            &[("plaintext", &base64::encode(plaintext.expose()))],
        ),
    }
}

pub(super) async fn rewrap(args: &KeyCipherArgs) -> Result<(), Failure> {
    let (name, ciphertext, context) = ciphertext_arguments("kes key rewrap", args)?;
    let client = connect::connect(&args.keys.connection)?.client;
    let rewrapped = client.rewrap(name, &ciphertext, &context).await;
    let ciphertext = explain_size(
        rewrapped,
        ciphertext.len() + context.len(),
        CIPHERTEXT_BYTES_MAX,
    )
    .or_failure(&failure_prefix("rewrap ciphertext", name))?;
    print_values(&args.keys, &[("ciphertext", &base64::encode(&ciphertext))])
}

pub(super) async fn dek(args: &KeyDekArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes key dek", &args.keys.rest);
    let name = arguments.required("key name")?;
    let context = args.context.as_deref().or_else(|| arguments.optional());
    arguments.finish()?;
    let context = arguments.base64("context", context.unwrap_or_default())?;

    let client = connect::connect(&args.keys.connection)?.client;
    let key = client
        .generate_key(name, &context)
        .await
        .or_failure(&failure_prefix("derive key", name))?;

    print_values(
        &args.keys,
        &[
            ("plaintext", &base64::encode(key.plaintext.expose())),
            ("ciphertext", &base64::encode(&key.ciphertext)),
        ],
    )
}

/// Returns the message: the content of `--in`, or else the last argument.
pub(super) fn message(
    arguments: &mut Arguments<'_>,
    input: &InputFlag,
) -> Result<SecretBytes, Failure> {
    if let Some(file) = &input.file {
        arguments.finish()?;
        if input_file::is_standard_input(file) {
            // Only check the stream: this fails if it is closed. On Windows, it also fails for a
            // pipe, because PowerShell may convert the bytes in a pipe to text.
            system::binary_input().map_err(files::failed("open", Path::new("standard input")))?;
        }
        return Ok(files::read_input(file)?);
    }

    let message = arguments.required("message")?;
    arguments.finish()?;
    if message == "-" || message.starts_with('@') {
        print_labeled_error(
            "WARNING:",
            "the argument itself is the message: neither '-' nor '@' reads a file. Use '--in \
             FILE', '--in -' or 'kes file encrypt'",
        );
    } else if Path::new(message).is_file() {
        // Only warn, because scripts for MinIO KES may pass such a message.
        print_labeled_error("WARNING:", MESSAGE_IS_FILE_NAME);
    }
    Ok(SecretBytes::new(message.into()))
}

/// Returns the key name, the ciphertext and the context of `command`.
fn ciphertext_arguments<'a>(
    command: &str,
    args: &'a KeyCipherArgs,
) -> Result<(&'a str, Vec<u8>, Vec<u8>), Failure> {
    let mut arguments = Arguments::new(command, &args.keys.rest);
    let name = arguments.required("key name")?;

    let mut context = args.context.as_deref();
    let ciphertext = match &args.input.file {
        Some(file) => {
            arguments.finish()?;
            parse_ciphertext_file(&files::read_input(file)?).ok_or_else(|| {
                Failure::Refused(format!(
                    "'{}' has neither a ciphertext in base64 nor JSON with one; for a file from \
                     'kes file encrypt', use 'kes file decrypt'",
                    file.display()
                ))
            })?
        }
        None => {
            let ciphertext = arguments.required("ciphertext")?;
            context = context.or_else(|| arguments.optional());
            arguments.finish()?;
            arguments.base64("ciphertext", ciphertext)?
        }
    };

    let context = arguments.base64("context", context.unwrap_or_default())?;
    Ok((name, ciphertext, context))
}

/// Returns the ciphertext in a file, or `None` if the file is neither base64 nor JSON with the
/// field `ciphertext`.
fn parse_ciphertext_file(content: &SecretBytes) -> Option<Vec<u8>> {
    let content = decoding::utf8(content.expose());
    let ciphertext = match content.trim_ascii() {
        json @ [b'{', ..] => parse_ciphertext(json).ok(),
        text => base64::decode(text).ok(),
    };
    ciphertext.filter(|ciphertext| !ciphertext.is_empty())
}

/// Prints why a request with an input of `bytes` has failed, if that exceeds the `limit`. A server
/// only reports an invalid body, or closes the connection.
fn explain_size<T, E>(result: Result<T, E>, bytes: usize, limit: usize) -> Result<T, E> {
    if result.is_err() && bytes > limit {
        print_note(&format!(
            "the input has {bytes} bytes, but a server accepts about {limit}, including the \
             context; 'kes file encrypt' and 'kes file decrypt' handle any size"
        ));
    }
    result
}

/// Returns the start of the error message for a failed `action`. Only a terminal gets the key's
/// name, because scripts may match the message.
fn failure_prefix(action: &str, name: &str) -> String {
    if io::stderr().is_terminal() {
        format!("failed to {action} with {}: ", quote(name))
    } else {
        format!("failed to {action}: ")
    }
}

fn print_values(args: &NamesArgs, values: &[(&str, &str)]) -> Result<(), Failure> {
    let output = Output::detect_captured();
    if args.json {
        output.print_fields(values)
    } else {
        output.print(&values_text(output.terminal, values)?)
    }
}

/// Formats labelled values: aligned lines for a terminal, otherwise one JSON object without a
/// trailing newline.
fn values_text(terminal: bool, values: &[(&str, &str)]) -> Result<String, Failure> {
    if !terminal {
        return json_object(values);
    }

    let width = values
        .iter()
        .map(|(label, _)| label.len() + 1)
        .max()
        .unwrap_or(0);
    let line = |(label, value): &(&str, &str)| format!("{:<width$} {value}\n", format!("{label}:"));
    let lines: String = values.iter().map(line).collect();
    Ok(format!("\n{lines}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_aligned_on_a_terminal_and_json_in_a_pipe() {
        let text = |terminal, values: &[(&str, &str)]| values_text(terminal, values).expect("text");
        let both = [("plaintext", "AA=="), ("ciphertext", "BB==")];
        assert_eq!(text(true, &both), "\nplaintext:  AA==\nciphertext: BB==\n");
        assert_eq!(
            text(false, &both),
            "{\"plaintext\":\"AA==\",\"ciphertext\":\"BB==\"}"
        );
        assert_eq!(text(true, &both[..1]), "\nplaintext: AA==\n");
        assert_eq!(text(false, &both[1..]), "{\"ciphertext\":\"BB==\"}");
    }
}
