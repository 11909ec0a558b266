//! `kes identity`: creates [API keys](keswick_crypto::api_key::ApiKey), private keys and
//! certificates, and computes their [identities](keswick_base::identity::Identity).
//!
//! Only `info`, `ls`, `aws` and `rm` contact a server. A private key is written only to the
//! requested file, and an API key is shown once.

pub(crate) mod args;
mod aws;
mod key_pair;
mod server;

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use keswick_base::identity::Identity;
use keswick_base::os::files::{self};
use keswick_base::secret::SecretString;
use keswick_base::text::printable::escape_path;
use keswick_base::text::redaction::API_KEY_PREFIX;
use keswick_base::text::user_input;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::tls::certificate::{self, CertificateRequest};
use keswick_crypto::tls::certificate_key::CertificateKey;
use keswick_crypto::tls::pem::{self, PemError};
use keswick_deployment::api_key_file::{api_key_line, parse_api_key_file};
use rustls_pki_types::CertificateDer;

use self::args::{IdentityArgs, IdentityCommand, IdentityNewArgs};
use self::key_pair::KeyPairFiles;
use super::failure::{Failure, IdentityError};
use super::terminal::output::{Output, Style};
use super::terminal::password;

/// Default validity of a certificate: 30 days.
const DEFAULT_EXPIRY: Duration = Duration::from_secs(720 * 60 * 60);

/// Runs `kes identity`.
pub(crate) async fn run(args: &IdentityArgs) -> Result<(), Failure> {
    match &args.command {
        None => run_without_subcommand(args),
        Some(IdentityCommand::Cert(cert)) => key_pair::run(cert),
        Some(IdentityCommand::New(new)) => create(new),
        Some(IdentityCommand::Of(of_args)) => {
            let Some(argument) = of_args.rest.first() else {
                let message = "no API key or certificate specified";
                return Err(Failure::usage("kes identity of", message));
            };
            print_identity(&identity_of(argument)?, of_args.json)
        }
        Some(IdentityCommand::Info(info)) => server::info(info).await,
        Some(IdentityCommand::Ls(ls)) => server::list(ls).await,
        Some(IdentityCommand::Aws(aws)) => aws::run(aws).await,
        Some(IdentityCommand::Rm(rm)) => server::remove(rm).await,
    }
}

/// Runs `kes identity [KEY | FILE]`. Without an argument, it creates an API key.
fn run_without_subcommand(args: &IdentityArgs) -> Result<(), Failure> {
    let output = Output::detect_captured().with_json(args.json);
    let text = match args.rest.as_slice() {
        [] => new_api_key_text(&output, &ApiKey::generate().map_err(IdentityError::from)?),
        [argument] => computed_identity_text(&output, argument)?,
        _ => return Err(Failure::usage("kes identity", "too many arguments")),
    };
    if !args.json {
        return output.print(&text);
    }

    // `with_json` has turned off the formatting for terminals, so the text is either a bare API key
    // or a bare identity. Parse it to find out which fields the JSON needs.
    match ApiKey::parse(&text) {
        Ok(key) if text.starts_with(API_KEY_PREFIX) => print_api_key_json(&output, &key),
        _ => output.print_fields(&[("identity", &text)]),
    }
}

/// Prints an identity. A pipe gets the bare value.
fn print_identity(identity: &Identity, json: bool) -> Result<(), Failure> {
    let output = Output::detect_captured();
    let identity = identity.as_str();
    if json {
        output.print_fields(&[("identity", identity)])
    } else if output.terminal {
        output.print(&format!(
            "Identity:\n\n   {}\n",
            output.paint(Style::BOLD, identity)
        ))
    } else {
        output.print(identity)
    }
}

fn print_api_key_json(output: &Output, key: &ApiKey) -> Result<(), Failure> {
    output.print_fields(&[
        ("api_key", key.to_text().expose()),
        ("identity", key.identity().as_str()),
    ])
}

/// Formats a new API key for `kes identity` without an argument.
fn new_api_key_text(output: &Output, key: &ApiKey) -> String {
    let text = key.to_text();
    if !output.terminal {
        return text.expose().to_owned();
    }

    let identity = key.identity();
    let block = block(&[
        "Your API key:",
        "",
        &format!("   {}", text.expose()),
        "",
        "It is shown only once. Anyone who has it can act as you; keep it secret.",
        "",
        "Your API key's identity:",
        "",
        &format!("   {identity}"),
        "",
        "The identity is public. A server needs it to recognize your API key.",
        "",
        "You can compute it again with:",
        "",
        &format!("  $ kes identity {}", text.expose()),
    ]);
    emphasize(
        output,
        &emphasize(output, &block, text.expose()),
        identity.as_str(),
    )
}

/// Builds the output for `kes identity KEY|FILE`. For an API key or certificate, it shows the
/// identity. For a private key, it shows the API key.
fn computed_identity_text(output: &Output, argument: &str) -> Result<String, IdentityError> {
    let trimmed = user_input::trim_input(argument);
    match ApiKey::parse(trimmed) {
        Ok(key) => return Ok(identity_text(output, &key.identity())),
        Err(error) if trimmed.starts_with(API_KEY_PREFIX) => return Err(error.into()),
        // The argument is not an API key, so treat it as a path.
        Err(_) => {}
    }

    let path = Path::new(argument);
    let content = files::read(path)?;
    if let Some(key) = parse_api_key_file(&content)? {
        return Ok(identity_text(output, &key.identity()));
    }

    for pem_block in pem::blocks(content.expose()) {
        if pem_block.label == "CERTIFICATE" {
            return Ok(identity_text(
                output,
                &certificate::identity_of(&pem_block.der)?,
            ));
        }
        if pem_block.is_private_key() {
            let key = pem::api_key_from_pkcs8(&pem_block.der)
                .ok_or_else(|| IdentityError::UnsupportedKey(path.to_owned()))?;
            return Ok(api_key_text(output, argument, &key.to_text()));
        }
    }

    Err(IdentityError::NoKeyOrCertificate(path.to_owned()))
}

fn identity_text(output: &Output, identity: &Identity) -> String {
    if !output.terminal {
        return identity.to_string();
    }

    let block = block(&[
        "Identity:",
        "",
        &format!("   {identity}"),
        "",
        "The identity is public. A server needs it to recognize its client.",
    ]);
    emphasize(output, &block, identity.as_str())
}

fn api_key_text(output: &Output, file: &str, key: &SecretString) -> String {
    if !output.terminal {
        return key.expose().to_owned();
    }

    let block = block(&[
        "Your API key:",
        "",
        &format!("   {}", key.expose()),
        "",
        &format!("It is the private key in '{file}'. Keep it secret."),
    ]);
    emphasize(output, &block, key.expose())
}

/// Formats `lines` as a block: indented by one column, padded to equal width and surrounded by
/// blank lines.
fn block(lines: &[&str]) -> String {
    let width = lines
        .iter()
        .map(|line| line.chars().count())
        .max()
        .unwrap_or(0);

    let mut text = "\n".to_owned();
    for line in lines {
        text.push_str(&format!(" {line:width$}\n"));
    }
    text.push('\n');
    text
}

/// Returns `text` with the first occurrence of `part` in bold.
fn emphasize(output: &Output, text: &str, part: &str) -> String {
    text.replacen(part, &output.paint(Style::BOLD, part), 1)
}

/// Computes the identity for `kes identity of`. The argument is a prefixed API key, or the path to
/// an API key file or certificate.
pub(crate) fn identity_of(argument: &str) -> Result<Identity, IdentityError> {
    let trimmed = user_input::trim_input(argument);
    if trimmed.starts_with(API_KEY_PREFIX) {
        return Ok(ApiKey::parse(trimmed)?.identity());
    }

    let path = Path::new(argument);
    let certificate_error = |source| IdentityError::Certificate {
        path: path.to_owned(),
        source,
    };
    let content = files::read(path)?;
    if let Some(key) = parse_api_key_file(&content)? {
        return Ok(key.identity());
    }

    let certificates = pem::certificates(content.expose()).map_err(certificate_error)?;
    let first = certificates
        .first()
        .ok_or_else(|| certificate_error(PemError::NoPem))?;
    Ok(certificate::identity_of(first)?)
}

/// Runs `kes identity new`.
fn create(args: &IdentityNewArgs) -> Result<(), Failure> {
    let files = checked_files(args)?;
    if args.rest.len() > 1 {
        return Err(Failure::usage("kes identity new", "too many arguments"));
    }

    // A P-256 key can't be written as an API key, so only its identity is printed. `checked_files`
    // has made sure that `--p256` comes with output files.
    if args.p256
        && let Some(files) = &files
    {
        let key = CertificateKey::generate().map_err(IdentityError::from)?;
        write_key_pair(args, files, &key)?;
        return print_identity(&key.identity(), args.json);
    }

    let key = ApiKey::generate().map_err(IdentityError::from)?;
    if let Some(files) = &files {
        write_key_pair(args, files, &CertificateKey::from(&key))?;
    }
    // With `--out`, the API key goes into that file and is not printed. An existing file is never
    // replaced, even with `--force`.
    if let Some(path) = &args.out {
        files::write_private(path, api_key_line(&key).expose().as_bytes(), false)?;
        return print_identity(&key.identity(), args.json);
    }

    let output = Output::detect();
    if args.json {
        print_api_key_json(&output, &key)
    } else {
        output.print(&identity_new_text(&output, &key, files.as_ref()))
    }
}

/// Validates the flags of `kes identity new` and returns the output files, or `None` if no files
/// are requested.
fn checked_files(args: &IdentityNewArgs) -> Result<Option<KeyPairFiles<'_>>, Failure> {
    let refuse = |message: &str| Err(Failure::Refused(message.to_owned()));
    match (&args.key, &args.cert) {
        (Some(key), Some(cert)) => return Ok(Some(KeyPairFiles { key, cert })),
        (Some(_), None) => {
            return refuse(
                "private key file specified but no certificate file. Set the '--cert' flag",
            );
        }
        (None, Some(_)) => {
            return refuse(
                "certificate file specified but no private key file. Set the '--key' flag",
            );
        }
        (None, None) => {}
    }

    let certificate_flags = [
        ("--encrypt", args.encrypt),
        ("--force", args.force),
        ("--p256", args.p256),
        ("--expiry", args.expiry.is_some()),
        ("--ip", !args.ip.is_empty()),
        ("--dns", !args.dns.is_empty()),
    ];
    match certificate_flags.iter().find(|(_, is_set)| *is_set) {
        Some((flag, _)) => refuse(&format!(
            "'{flag}' requires a private key and certificate file. Set the '--cert' and '--key' \
             flag"
        )),
        None => Ok(None),
    }
}

/// Writes the private key and the certificate. An existing key is only replaced if both can be
/// written.
fn write_key_pair(
    args: &IdentityNewArgs,
    output_files: &KeyPairFiles<'_>,
    key: &CertificateKey,
) -> Result<(), Failure> {
    let expiry = args.expiry.map_or(Ok(DEFAULT_EXPIRY), key_pair::lifetime)?;
    output_files.check_unused(args.force)?;
    let certificate = pem::encode_certificate(&self_signed(args, key, expiry)?);
    output_files.write(&key_pem(key, args.encrypt)?, &certificate, args.force)
}

/// Creates the self-signed certificate that the flags describe. It is valid for both server and
/// client authentication.
fn self_signed(
    args: &IdentityNewArgs,
    key: &CertificateKey,
    not_after: Duration,
) -> Result<CertificateDer<'static>, IdentityError> {
    let dns: Vec<String> = args
        .dns
        .iter()
        .flat_map(|list| user_input::split_list(list))
        .map(str::to_owned)
        .collect();
    let ips: Vec<IpAddr> = args
        .ip
        .iter()
        .flat_map(|list| list.0.iter().copied())
        .collect();

    let request = CertificateRequest {
        common_name: args.rest.first().map(String::as_str),
        dns: &dns,
        ips: &ips,
        not_after,
        server_auth: true,
    };
    Ok(certificate::self_signed_by(key, &request)?)
}

/// Encodes the private key as PEM. With `encrypt`, prompts twice for a password and encrypts the
/// key.
fn key_pem(key: &CertificateKey, encrypt: bool) -> Result<SecretString, IdentityError> {
    let der = key.pkcs8();
    if !encrypt {
        return Ok(pem::encode_private_key(der.expose()));
    }

    let password = password::prompt_for_secret("Enter password for private key:")
        .map_err(IdentityError::Password)?;
    let confirmation = password::prompt_for_secret("Confirm password for private key:")
        .map_err(IdentityError::Password)?;
    if password.expose() != confirmation.expose() {
        return Err(IdentityError::PasswordMismatch);
    }

    pem::encrypt_private_key(der.expose(), password.expose()).map_err(IdentityError::Encrypt)
}

/// Formats the output of `kes identity new`, which is the same for terminals and pipes.
fn identity_new_text(output: &Output, key: &ApiKey, files: Option<&KeyPairFiles<'_>>) -> String {
    let identity = key.identity();
    let key = key.to_text();
    let mut text = format!(
        "Your API key:\n\n   {}\n\n\
         It is shown only once. Anyone who has it can act as you; keep it secret.\n\n\
         Your Identity:\n\n   {}\n\n\
         The identity is public and may be shared. A server needs it\n\
         to recognize your API key.\n\n",
        output.paint(Style::BOLD, key.expose()),
        output.paint(Style::BOLD, identity.as_str()),
    );

    if let Some(KeyPairFiles { key, cert }) = files {
        text.push_str(&format!(
            "The generated TLS private key is stored at: {}\n\
             The generated TLS certificate is stored at: {}\n\n",
            escape_path(key),
            escape_path(cert)
        ));
    }

    text.push_str("The identity can be computed again via:\n\n");
    text.push_str(&format!("    kes identity of {}\n", key.expose()));
    match files {
        Some(files) => text.push_str(&format!(
            "    kes identity of {}\n",
            escape_path(files.cert)
        )),
        None => text.push('\n'),
    }
    text
}

#[cfg(test)]
mod tests;
