//! `kes file`: encrypts and decrypts files of any size, as streams in the age format. Only a data
//! key comes from the server.
//!
//! A *data key* is a random key for one file, which the server returns both in plain form and
//! encrypted with a named key. The file's header stores the encrypted form, and the server decrypts
//! it again later. The content of the file never reaches the server.

pub(crate) mod args;
mod header;
mod recipient;
mod transfer;

use std::io::{self, BufReader, Cursor, ErrorKind, IsTerminal as _, Read as _};
use std::path::Path;

use age::{DecryptError, Encryptor};
use keswick_base::name::is_valid_key_name;
use keswick_base::os::files::failed;
use keswick_base::secret::{Key256, SecretBytes};
use keswick_base::text::quoting::quote;
use keswick_wire::error::DECRYPT_FAILED;

use self::args::{FileCommand, StreamArgs};
use self::recipient::{CONTEXT, EncryptedDataKey, FileDataKey};
use self::transfer::{Input, StreamError};
use super::connect;
use super::failure::{Failure, OrFailure};

/// Maximum size of the header of an encrypted file. Ours have less than 1 KiB.
const HEADER_BYTES_MAX: u64 = 16 << 10;

/// First bytes of every file in the age format.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";

const DAMAGED: &str = "the file is truncated or was changed";

/// Runs `kes file`.
pub(crate) async fn run(command: &FileCommand) -> Result<(), Failure> {
    match command {
        FileCommand::Encrypt(args) => encrypt(args).await,
        FileCommand::Decrypt { key, stream } => decrypt(key.as_deref(), stream).await,
    }
}

async fn encrypt(args: &StreamArgs) -> Result<(), Failure> {
    let usage = |message: &str| Failure::usage("kes file encrypt", message);
    let (name, file) = match args.rest.as_slice() {
        [] => return Err(usage("no key name specified")),
        [name] => (name, None),
        [name, file] => (name, Some(file.as_path())),
        _ => return Err(usage("too many arguments")),
    };

    let name = &*name.to_string_lossy();
    if !is_valid_key_name(name) {
        return Err(usage(&format!(
            "{} is not a valid key name; the key comes before the file",
            quote(name)
        )));
    }

    if transfer::output_path(args).is_none() && io::stdout().is_terminal() {
        return Err(usage(
            "an encrypted file is binary data: use '--out', or redirect standard output",
        ));
    }

    let input = Input::open(file)?;
    let client = connect::connect(&args.connection)?.client;

    let generated_key = client
        .generate_key(name, CONTEXT)
        .await
        .or_failure(&format!("failed to encrypt with key {}: ", quote(name)))?;
    let encrypted = EncryptedDataKey {
        key_name: name.to_owned(),
        ciphertext: generated_key.ciphertext.clone(),
    };
    let key = data_key(&generated_key.plaintext, encrypted)?;

    let encryptor = Encryptor::with_recipients(std::iter::once(&key as _))
        .map_err(|error| Failure::Refused(error.to_string()))?;

    transfer::run("Encrypting", input, args, |mut input, output| {
        let mut output = encryptor.wrap_output(output).map_err(StreamError::Write)?;
        transfer::copy(&mut input, &mut output)?;
        output.finish().map(drop).map_err(StreamError::Write)
    })
    .await
}

async fn decrypt(key_name: Option<&str>, args: &StreamArgs) -> Result<(), Failure> {
    let mut input = match args.rest.as_slice() {
        [] => Input::open(None)?,
        [file] => Input::open(Some(file))?,
        _ => {
            return Err(Failure::usage(
                "kes file decrypt",
                "too many arguments; the file names its key",
            ));
        }
    };

    let name = input.name.clone();
    // Read the start of the file, whose header has the encrypted data key. The decryption below
    // needs the whole file, so it reads these bytes again before the rest of the input.
    let mut start = Vec::new();
    input
        .by_ref()
        .take(HEADER_BYTES_MAX)
        .read_to_end(&mut start)
        .map_err(failed("read", &name))?;
    let encrypted =
        EncryptedDataKey::read(&start).map_err(|error| header_failure(&name, &start, &error))?;

    // A key that the user has named takes precedence over the name in the header.
    let key_name = key_name.unwrap_or(&encrypted.key_name);
    let context = format!(
        "failed to decrypt {} with key {}: ",
        name.display(),
        quote(key_name)
    );

    let client = connect::connect(&args.connection)?.client;
    let plaintext = match client
        .decrypt(key_name, &encrypted.ciphertext, CONTEXT)
        .await
    {
        Err(error) if error.is_api(400, DECRYPT_FAILED) => {
            return Err(Failure::Refused(format!(
                "{context}the file was encrypted with another key, or was changed, or its version \
                 of the key is disabled or removed; 'kes key info' shows the versions"
            )));
        }
        plaintext => plaintext.or_failure(&context)?,
    };

    let key = data_key(&plaintext, encrypted)?;
    transfer::run("Decrypting", input, args, move |input, output| {
        let damaged = || StreamError::Read(io::Error::other(DAMAGED));
        let decryptor = header::read(BufReader::new(Cursor::new(start).chain(input)));
        let plaintext =
            decryptor.and_then(|decryptor| decryptor.decrypt(std::iter::once(&key as _)));
        // age reports a changed or truncated chunk as a read error of one of these two kinds.
        match transfer::copy(&mut plaintext.map_err(|_| damaged())?, output) {
            Err(StreamError::Read(error))
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof
                ) =>
            {
                Err(damaged())
            }
            result => result,
        }
    })
    .await
}

fn data_key(plaintext: &SecretBytes, encrypted: EncryptedDataKey) -> Result<FileDataKey, Failure> {
    let plaintext = Key256::from_slice(plaintext.expose()).ok_or_else(|| {
        Failure::Refused("the server's data key does not have 32 bytes".to_owned())
    })?;
    Ok(FileDataKey {
        plaintext,
        encrypted,
    })
}

/// Explains why the file `name`, which begins with `start`, has no usable header.
fn header_failure(name: &Path, start: &[u8], error: &DecryptError) -> Failure {
    let problem = match error {
        _ if start.is_empty() => "the file is empty",
        DecryptError::NoMatchingKeys => {
            "the file is for another kind of age recipient; decrypt it with 'age'"
        }
        // The second condition covers a file that was cut off within the magic bytes.
        _ if start.starts_with(AGE_MAGIC) || AGE_MAGIC.starts_with(start) => DAMAGED,
        _ => "the file is not from 'kes file encrypt'",
    };
    failed("read", name)(io::Error::other(problem)).into()
}
