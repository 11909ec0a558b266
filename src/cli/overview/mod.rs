//! `kes overview`: prints the result of [`keswick_overview`] as text or JSON, and writes its page.

pub(crate) mod args;
mod screen;

use std::io::{self, BufWriter, Write};
use std::path::Path;

use futures_util::future::join_all;
use keswick_base::os::files;
use keswick_base::os::output_file::{self, IfExists, OutputFile, PRIVATE};
use keswick_base::text::printable::escape_json_for_display;
use keswick_overview::{Checklist, Inventory, Overview, Scope, page};
use serde::Serialize;

use self::args::OverviewArgs;
use crate::args::positional::Arguments;
use crate::diagnosis::{Surveys, check_store, verdict};
use crate::failure::Failure;
use crate::terminal::output::Output;
use crate::{connect, loaded_directory};

/// Runs `kes overview`.
pub(crate) async fn run(args: &OverviewArgs) -> Result<(), Failure> {
    Arguments::new("kes overview", &args.rest).finish()?;
    let connection = connect::connect(&args.connection)?;
    let init_directory = loaded_directory::find(args.directory.path.as_deref())?;
    // Reject an unusable path before the requests, which may take minutes.
    let page_file = args
        .html
        .as_deref()
        .map(|path| create_page_file(path).map_err(files::failed("write", path)))
        .transpose()?;

    let client = &connection.client;
    let surveys = Surveys::request(&connection, /* with_files */ false).await;
    let observations = surveys.observations();
    let scope = if args.all { Scope::All } else { Scope::Limited };
    let mut inventory = Inventory::read(client, &surveys.responses, &observations, scope).await;
    let diagnosis = surveys
        .diagnose(client, init_directory.as_deref(), inventory.policies.take())
        .await;
    // Check the stores last, so that the servers don't report the requests of these checks.
    let stores = join_all(args.store.iter().map(|name| check_store(name, client))).await;
    let overview = Overview::new(diagnosis, &observations, inventory, stores);

    if let Some(file) = page_file {
        let path = file.path().to_owned();
        write_page(&overview, file).map_err(files::failed("write", &path))?;
    }

    let output = Output::detect().with_color(args.color.color);
    if args.json {
        print_json(&overview, output).map_err(Failure::Output)?;
    } else {
        output.print(&screen::text(&overview, output))?;
    }
    verdict(&overview.diagnosis)
}

/// Starts the file of the page. It is private, because it names all keys and identities.
fn create_page_file(path: &Path) -> io::Result<OutputFile> {
    let target = output_file::replaceable_target(path)?;
    if output_file::existing_start(&target, page::START.len())? == page::START.as_bytes() {
        OutputFile::create(&target, PRIVATE, IfExists::Replace)
    } else {
        OutputFile::create_unless_used(&target, PRIVATE)
    }
}

fn write_page(overview: &Overview, file: OutputFile) -> io::Result<()> {
    let mut buffered = BufWriter::new(file);
    page::write(overview, &mut buffered)?;
    buffered.into_inner()?.finish()
}

/// Prints the JSON in pieces, because the whole text can be larger than the `overview` itself.
fn print_json(overview: &Overview, output: Output) -> io::Result<()> {
    #[derive(Serialize)]
    struct Report<'a> {
        #[serde(flatten)]
        checklist: Checklist,
        #[serde(flatten)]
        overview: &'a Overview,
    }

    let checklist = overview.checklist();
    let mut buffered = BufWriter::new(JsonOutput(output));
    serde_json::to_writer(
        &mut buffered,
        &Report {
            checklist,
            overview,
        },
    )?;
    buffered.write_all(b"\n")?;
    buffered.flush()
}

/// Standard output for pieces of JSON. Each piece must consist of whole characters, which holds for
/// the writes of `serde_json`, and so for those of a [`BufWriter`] that collects them.
struct JsonOutput(Output);

impl Write for JsonOutput {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        let text = str::from_utf8(piece).map_err(io::Error::other)?;
        match self.0.print(&escape_json_for_display(text)) {
            Ok(()) => Ok(piece.len()),
            Err(Failure::Output(error)) => Err(error),
            Err(failure) => Err(io::Error::other(failure.to_string())),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
