//! Parses the output of `strace -f -y -xx` into the calls that changed files, and the order in which they began and
//! ended.

use std::collections::HashMap;
use std::error::Error;
use std::io::BufRead;

use super::Failure;

/// A system call that completed successfully.
pub(super) struct Event {
    /// Trace line at which the call began.
    pub(super) start: usize,
    /// Trace line at which the call ended.
    pub(super) end: usize,
    pub(super) call: Call,
}

/// The effect of a call. Files are identified by path.
#[derive(Clone, Debug)]
pub(super) enum Call {
    /// Opens a file, creating it if it doesn't exist.
    Create {
        path: String,
        truncate: bool,
    },
    Write {
        path: String,
        offset: u64,
        data: Vec<u8>,
    },
    SetLength {
        path: String,
        length: u64,
    },
    /// fsync or fdatasync, of a file or of a directory.
    Sync {
        path: String,
    },
    /// `sync_file_range`, which guarantees less than fsync.
    SyncRange {
        path: String,
    },
    Rename {
        from: String,
        to: String,
    },
    /// Atomically swaps two paths.
    Exchange {
        one: String,
        other: String,
    },
    Unlink {
        path: String,
    },
    MakeDirectory {
        path: String,
    },
    /// An acknowledgement line that the workload wrote.
    Said(String),
}

/// Returns the recorded calls on files below `folder`, in the order in which they ended. Writes to the file `said` are
/// the workload's acknowledgements.
pub(super) fn read(trace: impl BufRead, folder: &str, said: &str) -> Result<Vec<Event>, Failure> {
    let mut reader = Reader {
        folder: folder.to_owned(),
        said: said.to_owned(),
        in_progress: HashMap::new(),
        positions: HashMap::new(),
        events: Vec::new(),
    };
    for (number, line) in trace.lines().enumerate() {
        let line = line?;
        reader
            .line(number, &line)
            .map_err(|error| format!("line {}: {error}: {}", number + 1, shortened(&line)))?;
    }
    Ok(reader.events)
}

fn shortened(line: &str) -> String {
    line.chars().take(200).collect()
}

struct Reader {
    folder: String,
    said: String,
    /// For each thread with an unfinished call: its first line and its text so far.
    in_progress: HashMap<String, (usize, String)>,
    /// Offset of the next `write`, by path. No file is open for writing twice at a time.
    positions: HashMap<String, u64>,
    events: Vec<Event>,
}

impl Reader {
    fn line(&mut self, number: usize, line: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (thread, text) = line.split_once(' ').ok_or("no thread")?;
        let text = text.trim_start();
        if text.starts_with("+++") || text.starts_with("---") {
            return Ok(());
        }
        if let Some(begun) = text.strip_suffix("<unfinished ...>") {
            let begun = (number, begun.to_owned());
            self.in_progress.insert(thread.to_owned(), begun);
            return Ok(());
        }

        let (start, whole) = match text.strip_prefix("<... ") {
            Some(resumed) => {
                let (_, rest) = resumed.split_once("resumed>").ok_or("no rest")?;
                let (start, begun) = self
                    .in_progress
                    .remove(thread)
                    .ok_or("resumed, but never begun")?;
                let begun = begun.trim_end().to_owned();
                (start, begun + rest)
            }
            None => (number, text.to_owned()),
        };

        for call in self.call(&whole)? {
            let end = number;
            self.events.push(Event { start, end, call });
        }
        Ok(())
    }

    /// Parses a complete call, and returns its effects on the relevant files.
    fn call(&mut self, text: &str) -> Result<Vec<Call>, Box<dyn Error + Send + Sync>> {
        let (name, rest) = text.split_once('(').ok_or("no call")?;
        let (arguments, result) = rest.rsplit_once(" = ").ok_or("no result")?;
        let arguments = arguments.trim_end().strip_suffix(')').ok_or("no end")?;
        let value = result.split(['<', ' ']).next().unwrap_or_default();
        if value.starts_with('-') || value == "?" {
            return Ok(Vec::new());
        }

        let arguments = split(arguments);
        let argument = |index: usize| arguments.get(index).copied().unwrap_or_default();
        let file = descriptor_path(argument(0));
        let is_said = file.as_deref() == Some(&self.said);
        if is_said && name == "write" {
            let text = String::from_utf8(decode_quoted(argument(1))?)?;
            return Ok(text
                .lines()
                .map(|line| Call::Said(line.to_owned()))
                .collect());
        }

        let is_write = matches!(name, "write" | "pwrite64");
        let is_elsewhere = |path: &String| !is_below(path, &self.folder);
        if is_write && file.as_ref().is_none_or(is_elsewhere) {
            return Ok(Vec::new());
        }

        let path_at = |directory: usize, path: usize| -> Result<String, Failure> {
            let path = String::from_utf8(decode_quoted(argument(path))?)?;
            let base = descriptor_path(argument(directory)).unwrap_or_default();
            Ok(if path.starts_with('/') {
                path
            } else {
                format!("{base}/{path}")
            })
        };
        let calls = match name {
            "openat" => {
                let (path, flags) = (path_at(0, 1)?, argument(2).to_owned());
                self.open(path, &flags)
            }
            "open" => {
                let flags = argument(1).to_owned();
                self.open(String::from_utf8(decode_quoted(argument(0))?)?, &flags)
            }
            "write" => {
                let path = file.ok_or("no file")?;
                let data = decode_quoted(argument(1))?;
                let written = usize::try_from(value.parse::<u64>()?)?;
                let offset = self.positions.get(&path).copied().unwrap_or(0);
                self.positions.insert(path.clone(), offset + written as u64);
                self.write(path, offset, data, written)
            }
            "pwrite64" => {
                let path = file.ok_or("no file")?;
                let (data, offset) = (decode_quoted(argument(1))?, argument(3).parse()?);
                self.write(path, offset, data, usize::try_from(value.parse::<u64>()?)?)
            }
            "lseek" => {
                let path = file.ok_or("no file")?;
                self.positions.insert(path, value.parse()?);
                Vec::new()
            }
            "read" => {
                let path = file.ok_or("no file")?;
                *self.positions.entry(path).or_default() += value.parse::<u64>()?;
                Vec::new()
            }
            "ftruncate" => vec![Call::SetLength {
                path: file.ok_or("no file")?,
                length: argument(1).parse()?,
            }],
            "fsync" | "fdatasync" => vec![Call::Sync {
                path: file.ok_or("no file")?,
            }],
            "sync_file_range" => vec![Call::SyncRange {
                path: file.ok_or("no file")?,
            }],
            "rename" => vec![Call::Rename {
                from: String::from_utf8(decode_quoted(argument(0))?)?,
                to: String::from_utf8(decode_quoted(argument(1))?)?,
            }],
            "renameat2" if argument(4).contains("RENAME_EXCHANGE") => vec![Call::Exchange {
                one: path_at(0, 1)?,
                other: path_at(2, 3)?,
            }],
            "renameat" | "renameat2" => vec![Call::Rename {
                from: path_at(0, 1)?,
                to: path_at(2, 3)?,
            }],
            "unlink" | "rmdir" => vec![Call::Unlink {
                path: String::from_utf8(decode_quoted(argument(0))?)?,
            }],
            "unlinkat" => vec![Call::Unlink {
                path: path_at(0, 1)?,
            }],
            "mkdir" => vec![Call::MakeDirectory {
                path: String::from_utf8(decode_quoted(argument(0))?)?,
            }],
            "mkdirat" => vec![Call::MakeDirectory {
                path: path_at(0, 1)?,
            }],
            // A start copies the database to verify it. The next start removes such a copy without reading it.
            "copy_file_range" if is_trial_copy(argument(2)) => Vec::new(),
            _ if mentions_folder(&arguments, &self.folder) => {
                return Err(format!("`{name}` is not understood").into());
            }
            _ => Vec::new(),
        };

        Ok(calls
            .into_iter()
            .filter(|call| self.is_of_interest(call))
            .collect())
    }

    fn open(&mut self, path: String, flags: &str) -> Vec<Call> {
        self.positions.insert(path.clone(), 0);
        let truncate = flags.contains("O_TRUNC");
        if flags.contains("O_CREAT") || truncate {
            vec![Call::Create { path, truncate }]
        } else {
            Vec::new()
        }
    }

    fn write(&self, path: String, offset: u64, mut data: Vec<u8>, written: usize) -> Vec<Call> {
        data.truncate(written);
        vec![Call::Write { path, offset, data }]
    }

    fn is_of_interest(&self, call: &Call) -> bool {
        let path = match call {
            Call::Create { path, .. }
            | Call::Write { path, .. }
            | Call::SetLength { path, .. }
            | Call::Sync { path }
            | Call::SyncRange { path }
            | Call::Unlink { path }
            | Call::MakeDirectory { path } => path,
            Call::Rename { to, .. } => to,
            Call::Exchange { one, .. } => one,
            Call::Said(_) => return true,
        };
        // An unlinked file doesn't survive a power cut.
        is_below(path, &self.folder) && !path.ends_with("(deleted)")
    }
}

fn is_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn is_trial_copy(descriptor: &str) -> bool {
    descriptor_path(descriptor).is_some_and(|path| path.contains("/recovery/trial/"))
}

fn mentions_folder(arguments: &[&str], folder: &str) -> bool {
    let is_in = |argument: &&str| {
        let quoted = decode_quoted(argument)
            .ok()
            .and_then(|path| String::from_utf8(path).ok());
        let described = descriptor_path(argument);
        quoted
            .or(described)
            .is_some_and(|path| is_below(&path, folder))
    };
    arguments.iter().any(is_in)
}

/// Splits the arguments of a call. Strings are hex-escaped, so they contain no commas.
fn split(arguments: &str) -> Vec<&str> {
    arguments.split(',').map(str::trim_start).collect()
}

/// Extracts the path from a file descriptor as shown by `-y`: `7<\x2f\x74>` or `AT_FDCWD<...>`.
fn descriptor_path(argument: &str) -> Option<String> {
    let (_, path) = argument.split_once('<')?;
    let (path, rest) = path.split_once('>')?;
    let mut path = String::from_utf8(decode_escapes(path).ok()?).ok()?;
    path.push_str(rest);
    Some(path)
}

/// Decodes a quoted argument into bytes.
fn decode_quoted(argument: &str) -> Result<Vec<u8>, Failure> {
    let inner = argument
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    decode_escapes(inner.ok_or("no text, or one that was cut")?)
}

/// Decodes escapes such as `\x2f\x74`. It uses a plain loop, because a recording has hundreds of megabytes and this
/// program is built without optimization.
fn decode_escapes(text: &str) -> Result<Vec<u8>, Failure> {
    let text = text.as_bytes();
    if !text.starts_with(b"\\x") {
        return Ok(text.to_owned());
    }
    let mut bytes = Vec::with_capacity(text.len() / 4);
    let mut at = 0;
    while at < text.len() {
        match text[at..] {
            [b'\\', b'x', high, low, ..] => bytes.push(digit(high)? << 4 | digit(low)?),
            _ => return Err("an escape is malformed".into()),
        }
        at += 4;
    }
    Ok(bytes)
}

fn digit(character: u8) -> Result<u8, Failure> {
    match character {
        b'0'..=b'9' => Ok(character - b'0'),
        b'a'..=b'f' => Ok(character - b'a' + 10),
        _ => Err("not a hexadecimal digit".into()),
    }
}
