//! Streams one file into another on a separate thread, with progress at a terminal. An output file
//! appears only when it is complete, and is removed after an error or a signal.
//!
//! Ctrl-C also stops a program that writes to this command's input pipe, so the end of a pipe may
//! mean an interruption. The worker thread therefore doesn't accept it as the end of the file until
//! the main task has had time to notice a signal. [`EndCheck`] is this handshake.

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal as _, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use keswick_base::os::files::failed;
use keswick_base::os::input_file;
use keswick_base::os::output_file::{IfExists, OutputFile, PRIVATE};
use keswick_base::os::system;
use keswick_base::text::units::size;
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use super::args::StreamArgs;
use crate::failure::Failure;
use crate::signals::stop_signal;
use crate::terminal::progress::with_progress_details;

/// Size of the copy buffer, which is that of a chunk of the age format.
const BUFFER_BYTES: usize = 64 << 10;

/// Interval between two syncs of an output file that is being written.
const SYNC_INTERVAL: Duration = Duration::from_millis(250);

/// Delay before the end of a piped input counts as the end of the file. Ctrl-C also stops the
/// program that writes to the pipe, and this process may see the end of its input before it has
/// handled its own signal.
const SIGNAL_DELAY: Duration = Duration::from_millis(10);

/// An open input file, or standard input.
pub(super) struct Input {
    file: File,
    /// Path of the file, or `standard input`, for error messages.
    pub(super) name: PathBuf,
    /// Number of bytes that have been read.
    position: Arc<AtomicU64>,
    /// The pending handshake at the end of a pipe. It is `None` for a regular file.
    end_check: Option<EndCheck>,
}

/// The worker thread's side of the handshake at the end of a pipe.
struct EndCheck {
    /// Notifies the main task that the pipe has ended.
    end_sender: oneshot::Sender<()>,
    /// Receives the confirmation that no signal has caused the end.
    confirmation_receiver: oneshot::Receiver<()>,
}

impl Input {
    /// Opens the file at `path`, or standard input if `path` is missing or `-`.
    pub(super) fn open(path: Option<&Path>) -> Result<Self, Failure> {
        let path = path.unwrap_or(Path::new("-"));
        let name = if input_file::is_standard_input(path) {
            Path::new("standard input")
        } else {
            path
        };

        Ok(Self {
            file: input_file::open(path).map_err(failed("open", name))?,
            name: name.to_owned(),
            position: Arc::default(),
            end_check: None,
        })
    }

    /// Makes a read at the end of a pipe block until the returned future has waited for
    /// [`SIGNAL_DELAY`]. If the future is dropped, that read fails instead.
    fn hold_back_end(&mut self) -> impl Future<Output = ()> + use<> {
        let (end_sender, end_receiver) = oneshot::channel();
        let (confirmation_sender, confirmation_receiver) = oneshot::channel();
        let is_file = self
            .file
            .metadata()
            .is_ok_and(|metadata| metadata.is_file());
        self.end_check = (!is_file).then_some(EndCheck {
            end_sender,
            confirmation_receiver,
        });

        async {
            if end_receiver.await.is_ok() {
                tokio::time::sleep(SIGNAL_DELAY).await;
                // Ignore the error: the reader has ended.
                let _ = confirmation_sender.send(());
            }
        }
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        let is_at_end = count == 0 && !buffer.is_empty();
        if is_at_end && let Some(check) = self.end_check.take() {
            // Ignore the error: the confirmation then fails too.
            let _ = check.end_sender.send(());
            check
                .confirmation_receiver
                .blocking_recv()
                .map_err(io::Error::other)?;
        }

        self.position.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

/// The side on which a stream has failed.
pub(super) enum StreamError {
    Read(io::Error),
    Write(io::Error),
}

/// Copies `from` into `to`. Unlike [`io::copy`], this wipes its buffer and reports which side has
/// failed.
pub(super) fn copy(from: &mut impl Read, to: &mut impl Write) -> Result<(), StreamError> {
    let mut buffer = Zeroizing::new(vec![0; BUFFER_BYTES]);
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => to.write_all(&buffer[..count]).map_err(StreamError::Write)?,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(StreamError::Read(error)),
        }
    }
}

/// Returns the path of the output file, or `None` for standard output.
pub(super) fn output_path(args: &StreamArgs) -> Option<&Path> {
    args.out.as_deref().filter(|path| *path != Path::new("-"))
}

/// Calls `stream` on a worker thread, with the input and the output. An output file is written
/// under a temporary name, and gets its real name only after success. `activity` labels the
/// progress line.
pub(super) async fn run(
    activity: &str,
    mut input: Input,
    args: &StreamArgs,
    stream: impl FnOnce(Input, &mut &File) -> Result<(), StreamError> + Send + 'static,
) -> Result<(), Failure> {
    // Listen for signals before the temporary file exists, because it may contain plaintext.
    let stop_signal = stop_signal()?;

    let path = output_path(args);
    let output = path.map(|path| create(path, args.force)).transpose()?;
    let write_failure = |error| match path {
        Some(path) => failed("write", path)(error).into(),
        None => Failure::Output(error),
    };

    let writer = match &output {
        Some(output) => output.as_file().try_clone(),
        None => system::binary_output(),
    };
    let writer = writer.map_err(write_failure)?;
    // A terminal or a socket can safely be input and output.
    if system::is_same_regular_file(&input.file, &writer).map_err(write_failure)? {
        return Err(Failure::Refused(format!(
            "the output is redirected to the input file ({}). With '>', the shell has already \
             emptied that file. To replace a file, use '--force --out FILE'",
            input.name.display()
        )));
    }

    let name = input.name.clone();
    let details = progress_details(&input);

    // `end_of_input` is the main task's side of the handshake. It also completes if no handshake
    // takes place: at once for a regular file, or when the worker drops the input.
    let end_of_input = input.hold_back_end();

    let has_output_file = output.is_some();
    let thread_failure = |source| Failure::System {
        what: "failed to process the file",
        source,
    };
    let result_receiver =
        spawn_worker(input, writer, has_output_file, stream).map_err(thread_failure)?;

    let wait_for_worker = async {
        let worker_finished = async {
            end_of_input.await;
            result_receiver.await
        };
        // Don't draw the progress line into decrypted text on the same terminal.
        if !has_output_file && io::stdout().is_terminal() {
            worker_finished.await
        } else {
            with_progress_details(activity, details, worker_finished).await
        }
    };
    let stream_result = tokio::select! {
        biased;
        () = stop_signal => return Err(Failure::Interrupted { context: None }),
        received = wait_for_worker => {
            received.map_err(|error| thread_failure(io::Error::other(error)))?
        }
    };

    match stream_result {
        Ok(()) => match output {
            Some(file) => file.finish().map_err(write_failure),
            None => Ok(()),
        },
        Err(StreamError::Write(error)) => Err(write_failure(error)),
        Err(StreamError::Read(error)) => Err(failed("read", &name)(error).into()),
    }
}

/// Starts a thread that calls `stream`, and syncs `writer` if `must_sync` is set. Returns the
/// receiver of the thread's result.
fn spawn_worker(
    input: Input,
    writer: File,
    must_sync: bool,
    stream: impl FnOnce(Input, &mut &File) -> Result<(), StreamError> + Send + 'static,
) -> io::Result<oneshot::Receiver<Result<(), StreamError>>> {
    let (result_sender, result_receiver) = oneshot::channel();
    let work = move || {
        let stream_result = if must_sync {
            // Sync on this thread, so that the main task can still react to a signal during a slow
            // sync.
            write_and_sync(&writer, || stream(input, &mut &writer))
        } else {
            stream(input, &mut &writer)
        };
        // Ignore the error: after a signal, the main task no longer waits for the result.
        drop(result_sender.send(stream_result));
    };

    // Don't use the blocking pool: after a signal, the runtime would wait for its threads.
    std::thread::Builder::new().spawn(work)?;
    Ok(result_receiver)
}

/// Calls `write`, and makes `file` durable. A second thread already syncs during the call, so that
/// the disk and the cipher work at the same time.
fn write_and_sync(
    file: &File,
    write: impl FnOnce() -> Result<(), StreamError>,
) -> Result<(), StreamError> {
    std::thread::scope(|scope| {
        let (stop_sender, stop_receiver) = mpsc::channel::<()>();
        let sync = move || {
            while stop_receiver.recv_timeout(SYNC_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                system::sync_file(file)?;
            }
            system::sync_file(file)
        };
        let sync = std::thread::Builder::new()
            .spawn_scoped(scope, sync)
            .map_err(StreamError::Write)?;

        write()?;
        // Closing the channel makes the thread sync a last time and end.
        drop(stop_sender);

        sync.join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            .map_err(StreamError::Write)
    })
}

fn create(path: &Path, force: bool) -> Result<OutputFile, Failure> {
    let if_exists = if force {
        IfExists::Replace
    } else {
        IfExists::Fail
    };

    OutputFile::create(path, PRIVATE, if_exists).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => Failure::Refused(format!(
            "'{}' already exists. Use --force to overwrite it",
            path.display()
        )),
        _ => failed("open", path)(error).into(),
    })
}

/// Returns a function that describes how much of `input` has been read.
fn progress_details(input: &Input) -> impl Fn() -> String + use<> {
    let position = Arc::clone(&input.position);
    // The length of a pipe is unknown and counts as 0, for which no percentage is shown.
    let length = input.file.metadata().map_or(0, |metadata| metadata.len());
    move || {
        let bytes_read = position.load(Ordering::Relaxed);
        match bytes_read.saturating_mul(100).checked_div(length) {
            Some(percent) => format!(", {} ({percent}%)", size(bytes_read)),
            None => format!(", {}", size(bytes_read)),
        }
    }
}
