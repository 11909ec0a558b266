//! `kes diagnose` and `kes cluster diagnose`: print what is wrong, and what to do.
//!
//! The diagnosis itself is in [`crate::diagnosis`]. With `--store`, the module `store` examines an
//! object store instead.
//!
//! With `--sidecar`, the command examines the [sidecar](keswick_keystore::kes::KesStore) of an
//! object store, and adapts the advice to it.

pub(crate) mod args;
mod bundle;
mod sidecar;
#[cfg(feature = "aws")]
mod store;

use keswick_diagnosis::{Diagnosis, Observations};

use self::args::DiagnoseArgs;
#[cfg(feature = "aws")]
use self::store::run as diagnose_store;
use super::args::positional::Arguments;
use super::connect;
use super::failure::Failure;
use super::terminal::color::When;
use super::terminal::output::{Output, json, print_note};
use crate::diagnosis::{Surveys, diagnosis_text, verdict};
use crate::loaded_directory;

/// Runs the diagnosis. `command` is its name in usage errors.
pub(crate) async fn run(command: &str, args: &DiagnoseArgs) -> Result<(), Failure> {
    Arguments::new(command, &args.rest).finish()?;
    if let Some(store) = &args.store {
        return diagnose_store(store, args).await;
    }

    let connection = match &args.sidecar {
        Some(sidecar_directory) => connect::sidecar::connect(sidecar_directory)?,
        None => connect::connect(&args.connection)?,
    };

    // The directory that `kes init` has written, with the configuration of the nodes.
    let init_directory = loaded_directory::find(args.directory.path.as_deref())?;

    let surveys = Surveys::request(&connection, /* with_files */ args.bundle.is_some()).await;
    let diagnosis = match &args.sidecar {
        Some(sidecar_directory) => sidecar::diagnose(sidecar_directory, &surveys),
        None => {
            surveys
                .diagnose(&connection.client, init_directory.as_deref(), None)
                .await
        }
    };

    report(&diagnosis, &surveys.observations(), args)?;
    verdict(&diagnosis)
}

/// Prints the `diagnosis`, and writes the support bundle if `--bundle` is given.
fn report(
    diagnosis: &Diagnosis,
    observations: &Observations<'_>,
    args: &DiagnoseArgs,
) -> Result<(), Failure> {
    let output = Output::detect().with_color(args.color.color);
    if args.json {
        output.print_json(diagnosis, /* may_indent */ true)?;
    } else {
        let mut shown = diagnosis.clone();
        if !args.notes {
            shown.remove_routine_notes();
        }
        output.print(&diagnosis_text(&shown, &output))?;
    }

    if args.sidecar.is_some() && !args.json {
        print_note("for problems with keys and rights, run 'kes diagnose' at the cluster");
    }

    if let Some(path) = &args.bundle {
        let text = diagnosis_text(diagnosis, &output.with_color(When::Never));
        let summaries = [
            ("findings.txt", text),
            ("findings.json", json(diagnosis, /* indent */ true)?),
        ];
        bundle::write(path, summaries, observations)?;
    }
    Ok(())
}

/// Fails, because this build lacks the S3 client that `--store` needs.
#[cfg(not(feature = "aws"))]
fn diagnose_store(_: &str, _: &DiagnoseArgs) -> std::future::Ready<Result<(), Failure>> {
    let problem = "'--store' needs a program that was built with the feature 'aws'";
    std::future::ready(Err(Failure::Refused(problem.to_owned())))
}
