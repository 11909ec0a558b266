//! The commands under `kes file`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::args::flags::ConnectionFlags;

/// The commands under `kes file`.
#[derive(Subcommand)]
pub(crate) enum FileCommand {
    /// Encrypt a file with a data key from the server
    #[command(
        override_usage = "kes file encrypt [options] <key> [<file>]",
        after_help = "Without a file, or with '-', standard input is read. The content is not sent \
                      to the server. The result has\n\
                      the format of age, and names the key. Needs a policy that allows \
                      /v1/key/generate/KEY.\n\n\
                      Examples:\n    $ kes file encrypt -o report.pdf.age my-key report.pdf\n    \
                      $ tar -c documents | kes file encrypt my-key >documents.tar.age"
    )]
    Encrypt(StreamArgs),
    /// Decrypt a file from 'kes file encrypt'
    #[command(
        override_usage = "kes file decrypt [options] [<file>]",
        after_help = "Without a file, or with '-', standard input is read. A truncated or changed \
                      file is an error, and leaves\n\
                      no output file; standard output has then received the intact start. Needs a \
                      policy that allows\n\
                      /v1/key/decrypt/KEY.\n\n\
                      Examples:\n    $ kes file decrypt -o report.pdf report.pdf.age\n    \
                      $ kes file decrypt documents.tar.age | tar -x"
    )]
    Decrypt {
        /// Use this key instead of the one that the file names, for example if it was restored
        /// under another name
        #[arg(long, value_name = "NAME")]
        key: Option<String>,
        #[command(flatten)]
        stream: StreamArgs,
    },
}

/// Arguments of both commands.
#[derive(Args)]
pub(crate) struct StreamArgs {
    /// Write to this file instead of standard output; it appears only when it is complete
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Replace an existing file
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<PathBuf>,
}
