//! Writes an API key as a TLS private key and a self-signed certificate. Also runs
//! `kes identity cert`.

use std::path::Path;
use std::time::Duration;

use keswick_base::os::files;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::duration::GoDuration;
use keswick_base::text::redaction::has_key_prefix;
use keswick_deployment::api_key_file::{client_key_pair, read_api_key};

use super::IdentityError;
use super::args::IdentityCertArgs;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::Failure;
use crate::terminal::output::print_confirmation;

/// Runs `kes identity cert`.
pub(super) fn run(args: &IdentityCertArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes identity cert", &args.rest);
    let file = arguments.optional();
    arguments.finish()?;

    let key = match file {
        // The argument is the API key itself, instead of the name of a file.
        Some(text) if has_key_prefix(text) => {
            return Err(
                arguments.usage("pass the API key in a file, on standard input or in KES_API_KEY")
            );
        }
        Some(file) => read_api_key(Path::new(file))?,
        None => connect::api_key_from_environment()?,
    };

    let output_files = KeyPairFiles {
        key: &args.key,
        cert: &args.cert,
    };
    output_files.check_unused(args.force)?;

    let (private_key, certificate) =
        client_key_pair(&key, lifetime(args.expiry)?).map_err(IdentityError::from)?;
    output_files.write(&private_key, &certificate, args.force)?;
    print_confirmation(&format!(
        "Wrote the private key and the certificate of identity {}",
        key.identity()
    ));
    Ok(())
}

/// Converts the value of `--expiry`.
pub(super) fn lifetime(expiry: GoDuration) -> Result<Duration, Failure> {
    expiry
        .to_std()
        .ok_or_else(|| Failure::Refused("'--expiry' must not be negative".to_owned()))
}

/// Output files for a private key and its certificate. Both may be the same file.
pub(super) struct KeyPairFiles<'a> {
    pub(super) key: &'a Path,
    pub(super) cert: &'a Path,
}

impl KeyPairFiles<'_> {
    /// Fails if one of the files exists, unless `force` is set.
    pub(super) fn check_unused(&self, force: bool) -> Result<(), IdentityError> {
        if force {
            return Ok(());
        }
        for (path, what) in [(self.key, "private key"), (self.cert, "certificate")] {
            if path.symlink_metadata().is_ok() {
                return Err(IdentityError::Exists(what));
            }
        }
        Ok(())
    }

    /// Writes both files or none. With `force`, existing files are replaced.
    pub(super) fn write(
        &self,
        key: &SecretString,
        certificate: &str,
        force: bool,
    ) -> Result<(), Failure> {
        let key = key.expose().as_bytes();
        let certificate = certificate.as_bytes();
        if files::is_same_file(self.key, self.cert) {
            let both = SecretBytes::new([key, certificate].concat());
            return Ok(files::write_private(self.key, both.expose(), force)?);
        }

        // Write the key last: unlike the certificate, it can't be created again if the rollback
        // fails.
        Ok(files::write_all_private(
            &[(self.cert, certificate), (self.key, key)],
            force,
        )?)
    }
}
