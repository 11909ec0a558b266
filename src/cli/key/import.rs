//! `kes key import`, which takes the key from an argument, a file or standard input.

use std::path::Path;

use keswick_base::os::files;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::quoting::quote;
use keswick_base::text::{base64, decoding, user_input};

use super::args::KeyImportArgs;
use super::create::confirm_name;
use super::precautions::OwnRights;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::Output;

/// Runs `kes key import`.
pub(super) async fn run(args: &KeyImportArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes key import", &args.rest);
    let name = arguments.required("key name")?;
    // The key in base64, or "-" to read it from the file of `--in`, or else from standard input.
    let text = match &args.input.file {
        Some(_) => "-",
        None => arguments.required("crypto key")?,
    };
    arguments.finish()?;

    // Catch swapped arguments here: a key in hexadecimal digits or without padding is a valid name,
    // which the server would log. 32 bytes take at least 43 characters in base64.
    let is_key_sized = |text: &str| text.len() >= 43;
    if text != "-" && !is_key_sized(text) && is_key_sized(name) {
        return Err(Failure::Refused(
            "the key is too short; the name comes first, as in 'kes key import NAME KEY'"
                .to_owned(),
        ));
    }

    let key = match text {
        "-" => {
            let file = args.input.file.as_deref().unwrap_or(Path::new("-"));
            parse_key_file(name, &files::read_input(file)?).map_err(|problem| {
                Failure::Refused(format!("invalid key in '{}': {problem}", file.display()))
            })?
        }
        text => SecretBytes::new(arguments.base64("key", text)?),
    };

    // A 32-byte key in hexadecimal has 64 digits. These are also valid base64, and were decoded to
    // 48 wrong bytes above. Encode the bytes again to see what the input was.
    let input = SecretString::new(base64::encode(key.expose()));
    if input.expose().len() == 64
        && input
            .expose()
            .bytes()
            .all(|digit| digit.is_ascii_hexdigit())
    {
        return Err(Failure::Refused(format!(
            "failed to import {}: the key is hexadecimal, but must be base64; convert it with 'xxd \
             -r -p | base64'",
            quote(name)
        )));
    }

    let client = connect::connect(&args.connection)?.client;
    let context = format!("failed to import {}: ", quote(name));
    if let Some(rights) = OwnRights::unless_confirmed(&client, &args.question, &context).await? {
        confirm_name(&client, &rights, name, /* if_missing */ false).await?;
    }
    client
        .import_key(name, key.expose(), "AES256", args.allow_dots)
        .await
        .or_failure(&context)?;

    if args.json {
        Output::detect().print_fields(&[("name", name)])?;
    }
    Ok(())
}

/// Parses a key in base64, which may follow `name` and a colon, as in MinIO's
/// `MINIO_KMS_SECRET_KEY`. Error messages contain nothing of the file.
fn parse_key_file(name: &str, content: &SecretBytes) -> Result<SecretBytes, String> {
    let content = decoding::utf8(content.expose());
    let Ok(text) = std::str::from_utf8(&content) else {
        return Err("the file is not text; encode the key with 'base64'".to_owned());
    };

    let text = match user_input::trim_input(text) {
        "" => return Err("the file is empty".to_owned()),
        text => match text.split_once(':') {
            None => text,
            Some((name_in_file, key)) if name_in_file == name => key,
            // Each encrypted object records the name of its key, so an object store would not find
            // a key that was imported under another name.
            Some(_) => return Err(format!("the name before the colon is not {}", quote(name))),
        },
    };

    let key = base64::decode(text.as_bytes()).map_err(|error| error.to_string())?;
    Ok(SecretBytes::new(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_a_key_with_or_without_its_name() {
        let parse = |text: &[u8]| {
            parse_key_file("my.key", &text.to_vec().into()).map(|key| key.expose().to_vec())
        };
        for text in [
            "AQID",
            "\u{feff}AQID\r\n",
            "my.key:AQID\n",
            "\"my.key:AQID\"",
        ] {
            assert_eq!(parse(text.as_bytes()), Ok(vec![1, 2, 3]), "{text}");
        }
        for (text, problem) in [
            (&b"other:AQID"[..], "is not \"my.key\""),
            (b"\n", "empty"),
            (b"\x80\x81", "not text"),
            (b"AQ!D", "byte 2"),
        ] {
            assert!(
                parse(text).is_err_and(|error| error.contains(problem)),
                "{problem}"
            );
        }
    }
}
