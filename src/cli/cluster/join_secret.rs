//! `kes cluster join-secret`, which creates the secret that cluster nodes use to authenticate each
//! other.

use keswick_base::os::files;
use keswick_base::text::printable::escape_path;
use keswick_crypto::at_rest::JoinSecret;
use zeroize::Zeroizing;

use super::args::JoinSecretNewArgs;
use crate::args::positional::Arguments;
use crate::failure::Failure;
use crate::failure::IdentityError;
use crate::terminal::output::Output;

/// Runs `kes cluster join-secret new`: prints the secret, or writes it to a new file.
pub(super) fn create(args: &JoinSecretNewArgs) -> Result<(), Failure> {
    Arguments::new("kes cluster join-secret new", &args.rest).finish()?;
    let secret = JoinSecret::generate().map_err(IdentityError::from)?;
    let line = Zeroizing::new(format!("{}\n", secret.to_text().expose()));

    let output = Output::detect_captured();
    let Some(path) = &args.out else {
        return if args.json {
            output.print_fields(&[("join_secret", line.trim_end())])
        } else {
            output.print(&line)
        };
    };

    files::write_private(path, line.as_bytes(), false)?;
    if output.terminal {
        output.print(&format!(
            "The join secret is stored at: {}\n",
            escape_path(path)
        ))?;
    }
    Ok(())
}
