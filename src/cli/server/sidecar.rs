//! `kes sidecar`: runs `kes server` with the configuration that `kes access grant` has written.

use std::path::Path;

use keswick_base::os::files;
use keswick_deployment::grant::sidecar::SIDECAR_CONFIG;

use super::args::{ServerArgs, SidecarArgs};
use crate::args::positional::Arguments;
use crate::failure::Failure;

/// Changes to the sidecar's directory, because its configuration has relative paths. Returns the
/// arguments for its server.
pub(crate) fn enter_directory(args: &SidecarArgs) -> Result<ServerArgs, Failure> {
    let mut arguments = Arguments::new("kes sidecar", &args.rest);
    let directory = Path::new(arguments.required("directory")?);
    arguments.finish()?;

    std::env::set_current_dir(directory).map_err(files::failed("open", directory))?;
    if !files::exists(Path::new(SIDECAR_CONFIG))? {
        return Err(Failure::Refused(format!(
            "'{}' has no {SIDECAR_CONFIG}; 'kes access grant NAME --sidecar' writes it",
            directory.display()
        )));
    }

    Ok(ServerArgs {
        config: Some(SIDECAR_CONFIG.into()),
        check: args.check,
        ..ServerArgs::default()
    })
}
