//! The `kes key` subcommands for signing keys: `sign`, `verify` and `public`.

pub(super) mod args;

use std::io::{BufReader, Cursor, Read};
use std::path::Path;

use keswick_base::os::files;
use keswick_base::os::input_file;
use keswick_base::text::quoting::quote;
use keswick_base::text::{base64, decoding};
use keswick_client::concurrent_reads::keys::{KEYSTORE_RATE, describe_each};
use keswick_client::{Client, ClientError};
use keswick_crypto::hash::HashAlgorithm;
use keswick_crypto::signing::SigningKeyType;
use keswick_crypto::tls::pem;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_wire::key::KeyDescription;
use keswick_wire::signing::{SignatureRequest, VersionPublicKey, parse_sign_response};
use keswick_wire::transit::parse_signature;
use serde_json::json;

use self::args::{KeyPublicArgs, KeySignArgs, KeyVerifyArgs, SignatureArgs};
use super::encryption::{MESSAGE_IS_FILE_NAME, message};
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{Output, print_note};
use crate::unchecked::OrReport as _;

/// Longest message for the key types that need all of it. In base64, it fits into a request
/// together with a signature.
const MESSAGE_BYTES_MAX: usize = 700 << 10;

const VERIFY_COMMAND: &str = "kes key verify";

pub(super) async fn sign(
    KeySignArgs {
        out,
        force,
        common: args,
    }: &KeySignArgs,
) -> Result<(), Failure> {
    let (name, input) = open_input("kes key sign", args)?;
    let context = format!("failed to sign with {}: ", quote(name));
    let client = connect::connect(&args.keys.connection)?.client;
    let (key_type, _) = describe(&client, name, &context).await?;

    let request = build_request(
        args, key_type, input, /* hash_of_signature_file */ None,
    )?;
    let response = client.sign(name, &request).await.or_failure(&context)?;

    match out {
        Some(path) if path.as_os_str() == "-" => Output::detect().print_bytes(&response.signature),
        Some(path) => Ok(files::write_public(path, &response.signature, *force)?),
        None => Output::detect().print_json(&response, /* may_indent */ false),
    }
}

pub(super) async fn verify(
    KeyVerifyArgs {
        signature,
        common: args,
    }: &KeyVerifyArgs,
) -> Result<(), Failure> {
    let (name, input) = open_input(VERIFY_COMMAND, args)?;
    let signature = read_signature(signature.as_deref(), args)?;

    let context = format!("failed to verify with {}: ", quote(name));
    let client = connect::connect(&args.keys.connection)?.client;
    let (key_type, public_keys) = describe(&client, name, &context).await?;

    // With `auto`, the server accepts both salt lengths that an RSA-PSS signature can have.
    let mut request = SignatureRequest {
        signature: signature.bytes,
        salt_length: Some("auto".to_owned()),
        ..build_request(args, key_type, input, signature.implied_hash)?
    };

    // If neither the user nor the file names a version, try all enabled ones, newest first.
    let (versions, versions_text) = match args.key_version.or(signature.version) {
        Some(version) => (vec![version], format!("version {version}")),
        None => (
            public_keys.iter().rev().map(|key| key.version).collect(),
            "any enabled version".to_owned(),
        ),
    };

    let output = Output::detect();
    for version in versions {
        request.version = Some(version);
        if client.verify(name, &request).await.or_failure(&context)? {
            return if args.keys.json {
                output.print_json(
                    &json!({ "valid": true, "version": version }),
                    /* may_indent */ false,
                )
            } else {
                output.print(&format!(
                    "The signature is valid for version {version} of {}\n",
                    quote(name)
                ))
            };
        }
    }

    if args.keys.json {
        output.print_json(&json!({ "valid": false }), /* may_indent */ false)?;
    }

    // No version has matched. Name the options that were used, because a valid signature is also
    // rejected if they differ from those of the signer.
    let options = describe_options(&request, args, key_type);
    Err(Failure::Refused(format!(
        "the signature is not valid for {versions_text} of {}{options}",
        quote(name)
    )))
}

/// Reads the signature in `file`, which is the value of `--signature`.
fn read_signature(file: Option<&Path>, args: &SignatureArgs) -> Result<SignatureFile, Failure> {
    let usage = |message: &str| Failure::usage(VERIFY_COMMAND, message);
    let file = file.ok_or_else(|| usage("no signature specified; use --signature"))?;
    let is_message_on_stdin = args
        .input
        .file
        .as_deref()
        .is_some_and(input_file::is_standard_input);
    if input_file::is_standard_input(file) && is_message_on_stdin {
        return Err(usage(
            "only one of --in and --signature can be standard input",
        ));
    }

    let signature = SignatureFile::parse(files::read_input(file)?.expose());
    if signature.bytes.is_empty() {
        return Err(Failure::Refused(format!(
            "the signature file '{}' is empty",
            file.display()
        )));
    }
    Ok(signature)
}

/// Returns the hash function and the padding of `request` as flags, for the end of an error
/// message.
fn describe_options(
    request: &SignatureRequest,
    args: &SignatureArgs,
    key_type: SigningKeyType,
) -> String {
    let mut options = request
        .hash_algorithm
        .as_ref()
        .map(|hash| format!(", with --hash {hash}"))
        .unwrap_or_default();
    if key_type.is_rsa() {
        options += &format!(" --padding {}", args.padding.as_deref().unwrap_or("pss"));
    }
    options
}

pub(super) async fn public(args: &KeyPublicArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes key public", &args.keys.rest);
    let name = arguments.required("key name")?;
    arguments.finish()?;

    let context = format!("failed to get the public key of {}: ", quote(name));
    let client = connect::connect(&args.keys.connection)?.client;
    let (key_type, public_keys) = describe(&client, name, &context).await?;

    // Without a requested version, take the last one, which is the newest.
    let key = public_keys
        .iter()
        .rfind(|key| args.key_version.is_none_or(|wanted| wanted == key.version))
        .ok_or_else(|| {
            Failure::Refused(format!(
                "{context}the version does not exist or is not enabled; see 'kes key info'"
            ))
        })?;

    if args.key_version.is_none() && key.version != FIRST_VERSION {
        print_note(&format!(
            "this is version {}; the AWS KMS API signs with version 1",
            key.version
        ));
    }

    let output = Output::detect();
    let text = pem::encode_public_key(&key.der);
    if args.keys.json {
        output.print_json(
            &json!({ "type": key_type.as_str(), "version": key.version, "public_key": text }),
            /* may_indent */ false,
        )
    } else {
        output.print(&text)
    }
}

/// Returns whether `name` is a signing key that the client may describe.
pub(super) async fn is_signing_key(client: &Client, name: &str) -> bool {
    describe(client, name, "").await.is_ok()
}

/// Explains the consequences of a rotation for each of `names` that is a signing key.
pub(super) async fn note_rotations(client: &Client, names: &[String]) {
    let receive = async |name, key: Result<KeyDescription, ClientError>| {
        match key {
            Ok(key) if !key.public_keys.is_empty() => print_note(&format!(
                "each version of {} has its own public key, which verifiers need: see 'kes key \
                 public'. Clients of the AWS KMS API keep using version 1",
                quote(name)
            )),
            Err(error) if !error.is_refusal() => return Err(error),
            // A key without public keys is not a signing key. Ignore a refusal, because a user may
            // have the right to rotate a key without the right to describe it.
            Ok(_) | Err(_) => {}
        }
        Ok(())
    };

    describe_each(client, names, KEYSTORE_RATE, receive)
        .await
        .or_report("whether a signing key was rotated");
}

/// Returns the type of the signing key `name`, and the public keys of its enabled versions.
async fn describe(
    client: &Client,
    name: &str,
    context: &str,
) -> Result<(SigningKeyType, Vec<VersionPublicKey>), Failure> {
    let key = client
        .describe_key_with_versions(name)
        .await
        .or_failure(context)?;
    match SigningKeyType::parse(&key.algorithm) {
        Some(key_type) => Ok((key_type, key.public_keys)),
        None => Err(Failure::Refused(format!(
            "{context}it is an encryption key; 'kes key create --type' creates a signing key"
        ))),
    }
}

/// Returns the key name and the message to sign or verify. The message is the content of the file
/// of `--in`, or else the argument after the key name.
fn open_input<'a>(
    command: &str,
    args: &'a SignatureArgs,
) -> Result<(&'a str, Box<dyn Read>), Failure> {
    let mut arguments = Arguments::new(command, &args.keys.rest);
    let name = arguments.required("key name")?;

    let Some(path) = &args.input.file else {
        // Refuse a message that is the name of a file, because the user has probably forgotten
        // `--in`. A signature of the name would seem to verify the file, whatever its content is.
        if args
            .keys
            .rest
            .get(1)
            .is_some_and(|text| Path::new(text).is_file())
        {
            return Err(Failure::usage(command, MESSAGE_IS_FILE_NAME));
        }

        return Ok((
            name,
            Box::new(Cursor::new(message(&mut arguments, &args.input)?)),
        ));
    };

    arguments.finish()?;
    Ok((
        name,
        Box::new(input_file::open(path).map_err(files::failed("open", path))?),
    ))
}

/// Builds a request with the digest of `input`, or with all of `input` if the key type signs whole
/// messages. The hash function is that of `--hash`, or else `hash_of_signature_file`, or else the
/// default of the key type.
fn build_request(
    args: &SignatureArgs,
    key_type: SigningKeyType,
    input: impl Read,
    hash_of_signature_file: Option<HashAlgorithm>,
) -> Result<SignatureRequest, Failure> {
    let refuse = |problem: &str| {
        Err(Failure::Refused(format!(
            "keys of the type {} {problem}",
            key_type.as_str()
        )))
    };
    if args.padding.is_some() && !key_type.is_rsa() {
        return refuse("take no --padding");
    }

    let read_error = files::failed("read", args.input.file.as_deref().unwrap_or(Path::new("-")));
    let (message, hash) = match key_type.default_hash() {
        // This key type signs a digest.
        Some(hash_of_key_type) => {
            let hash = args
                .hash
                .or(hash_of_signature_file)
                .unwrap_or(hash_of_key_type);
            let digest = hash
                .digest_stream(BufReader::with_capacity(1 << 16, input))
                .map_err(read_error)?;
            (digest, Some(hash))
        }
        // The other key types sign the whole message.
        None if args.hash.is_some() => return refuse("take no --hash"),
        None => {
            let mut message = Vec::new();
            input
                .take(MESSAGE_BYTES_MAX as u64 + 1)
                .read_to_end(&mut message)
                .map_err(read_error)?;
            if message.len() > MESSAGE_BYTES_MAX {
                return refuse(
                    "sign at most 700 KiB; sign a file with checksums instead, or use an ECDSA or \
                     RSA key",
                );
            }
            (message, None)
        }
    };

    Ok(SignatureRequest {
        message,
        version: args.key_version,
        prehashed: hash.is_some(),
        hash_algorithm: hash.map(|hash| hash.as_str().to_owned()),
        signature_algorithm: args.padding.clone(),
        ..SignatureRequest::default()
    })
}

/// A signature, and what its file says about it.
struct SignatureFile {
    bytes: Vec<u8>,
    /// Key version that has made the signature, or `None` if the file does not name it.
    version: Option<u32>,
    /// The hash function that the file's format suggests. Vault's transit API defaults to SHA-256
    /// for all key types. `None` for the other formats.
    implied_hash: Option<HashAlgorithm>,
}

impl SignatureFile {
    /// Accepts the JSON of `kes key sign`, a signature in the format of Vault's transit API,
    /// base64, or raw bytes.
    fn parse(content: &[u8]) -> Self {
        let text = decoding::utf8(content);
        let text = text.trim_ascii();

        if let Ok(response) = parse_sign_response(text) {
            return Self {
                bytes: response.signature,
                version: Some(response.version),
                implied_hash: None,
            };
        }
        if let Ok(Some((version, bytes))) = parse_signature(text) {
            return Self {
                bytes,
                version: Some(version),
                implied_hash: Some(HashAlgorithm::Sha256),
            };
        }
        Self {
            bytes: base64::decode(text).unwrap_or_else(|_| content.to_vec()),
            version: None,
            implied_hash: None,
        }
    }
}
