//! Commands for root key shares: `kes cluster root-key split` creates them, `kes cluster unseal`
//! sends them to servers, and `kes cluster root-key combine` reconstructs the root key.
//!
//! A split yields a [share set](keswick_crypto::at_rest::ShareSetMetadata). The same key can be
//! split again, but shares of different sets don't combine. Instead of the key, the nodes get a
//! file with public data by which they recognize the shares of the set.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, IsTerminal as _};

use keswick_client::ClientError;
use keswick_crypto::at_rest::key_share::{KeyShare, combine, is_valid_split, split};
use keswick_crypto::at_rest::{RootKey, WrappedRootKey};
use keswick_node::{NodeError, RootKeyFile};
use keswick_wire::cluster::KeyShareStatus;
use serde::Serialize;
use zeroize::Zeroizing;

use super::args::{RootKeyCombineArgs, RootKeySplitArgs, UnsealArgs};
use super::root_key::{Advice, print_key, print_wrapped, with_settings, wrap_key};
use crate::args::positional::Arguments;
use crate::connect::{self};
use crate::failure::ConnectError;
use crate::failure::Failure;
use crate::failure::IdentityError;
use crate::runtime::block_on;
use crate::terminal::output::{Output, print_labeled_error};
use crate::terminal::password;

/// Buffer capacity for an input line with a key share and any surrounding text.
const LINE_BYTES_MAX: usize = 4096;

/// Advice for the user after a root key was reconstructed from shares.
const COMBINED_KEY_ADVICE: Advice = Advice {
    in_file: "Anyone who has it can read all keys, without any share. Do not copy it to the nodes, \
              and delete it as soon as\n\
              you do not need it any more.\n",
    on_screen: "Anyone who has it can read all keys, without any share.\n",
};

/// Runs `kes cluster root-key split`.
pub(super) fn split_key(args: &RootKeySplitArgs) -> Result<(), Failure> {
    Arguments::new("kes cluster root-key split", &args.rest).finish()?;
    let threshold = args.threshold;
    let count = args.shares;
    if !is_valid_split(threshold, count) {
        return Err(Failure::Refused(format!(
            "{threshold} of {count} shares cannot open a root key: '--threshold' must be at least \
             2, and not more than '--shares'"
        )));
    }

    if args.out.exists() {
        return Err(Failure::Refused(format!(
            "open {}: file exists. Shares are shown only once: if you never got them and no node \
             uses the file, delete it",
            args.out.display()
        )));
    }

    let config = args.config.as_deref();
    let key = match &args.key {
        Some(path) => with_settings(config, async |settings| {
            let file = RootKeyFile::read("--key", path)?;
            let open_results = settings.open(Some(file)).await?;
            // The file may have several root keys, but a set of shares belongs to exactly one.
            match <[_; 1]>::try_from(open_results) {
                Ok([only_result]) => only_result,
                Err(_) => Err(NodeError::Cluster(format!(
                    "--key: {}: expected one root key",
                    path.display()
                ))),
            }
        })?,
        None => RootKey::generate().map_err(IdentityError::from)?.into(),
    };

    let (set, shares) = split(&key.key, threshold, count).map_err(IdentityError::from)?;
    let wrapped = match config {
        Some(_) => with_settings(config, async |settings| {
            wrap_key(settings, &key, &args.service, Some(&set)).await
        })?,
        // Without a configuration, no unseal service wraps the key, so only the shares open it.
        None => WrappedRootKey::new(key.key.id(), Vec::new()).with_shares(set),
    };

    let output = Output::detect_captured().with_json(args.json);
    // Given a path, `print_wrapped` writes the wrapped key to that file instead of printing it.
    print_wrapped(&output, &[wrapped], Some(&args.out), /* json */ false)?;

    let text = format_shares(&output, &shares, threshold);
    // With `--json`, the output doesn't count as a terminal, so `text` has one bare share per line.
    let printed = if args.json {
        let document = BTreeMap::from([("shares", text.lines().collect::<Vec<_>>())]);
        output.print_json(&document, /* may_indent */ false)
    } else {
        output.print(&text)
    };
    // If the shares could not be printed, they are lost. Remove the file then, so that no node is
    // set up with it. Ignore an error of the removal: the command fails anyway.
    printed.inspect_err(|_| drop(std::fs::remove_file(&args.out)))
}

/// Formats the shares for printing: with labels and advice on a terminal, and otherwise one per
/// line.
fn format_shares(output: &Output, shares: &[KeyShare], threshold: u8) -> Zeroizing<String> {
    // Reserve enough capacity, because a reallocation would leave unwiped copies of the shares.
    let mut text = Zeroizing::new(String::with_capacity(1024 + shares.len() * 128));
    for share in shares {
        let share_text = share.to_text();
        if output.terminal {
            text.push_str(&format!("Share {}: ", share.number()));
        }
        text.push_str(share_text.expose());
        text.push('\n');
    }

    if output.terminal {
        text.push_str(&format!(
            "\nGive each share to a different person. They are shown only once. Any {threshold} of \
             them open the root key, and\n\
             without {threshold} of them nobody can read the cluster's data or its snapshots.\n"
        ));
    }
    text
}

/// Runs `kes cluster root-key combine`.
pub(super) fn combine_shares(args: &RootKeyCombineArgs) -> Result<(), Failure> {
    Arguments::new("kes cluster root-key combine", &args.rest).finish()?;
    // Reserve the maximum capacity, because a reallocation would leave unwiped copies of the
    // shares.
    let mut shares: Vec<KeyShare> = Vec::with_capacity(u8::MAX.into());

    // Fail early, before the users have typed in their key shares.
    if let Some(path) = args.out.as_deref().filter(|path| path.exists()) {
        let path = path.display();
        return Err(Failure::Refused(format!("open {path}: file exists")));
    }

    let mut source = ShareReader::open();
    loop {
        let prompt = format!("Enter a key share ({} entered): ", shares.len());
        let Some(share) = source.next(&prompt)? else {
            break;
        };

        let has_other_root_key = |earlier: &KeyShare| earlier.root_key() != share.root_key();
        if shares.iter().any(has_other_root_key) {
            let problem = "this key share belongs to another root key than those before";
            if !source.is_terminal {
                return Err(Failure::Refused(format!("line {}: {problem}", source.line)));
            }
            print_labeled_error("Error:", problem);
            continue;
        }

        // A share that is entered again replaces the earlier one.
        shares.retain(|earlier| earlier.number() != share.number());
        shares.push(share);
        // Try after each share, so that the prompts end as soon as there are enough. One share of
        // another set would spoil every attempt, so also try without each single share.
        if let Some(key) = combine(&shares).or_else(|| combine_all_but_one(&shares)) {
            let output = Output::detect_captured();
            return print_key(
                &output,
                &key,
                args.out.as_deref(),
                COMBINED_KEY_ADVICE,
                args.json,
            );
        }
    }

    Err(Failure::Refused(format!(
        "{} key shares do not open the root key: more are needed, or they are not of the same set",
        shares.len()
    )))
}

/// Tries to reconstruct the root key with each of the `shares` left out in turn. On success, warns
/// that the omitted share belongs to another set.
fn combine_all_but_one(shares: &[KeyShare]) -> Option<RootKey> {
    shares.iter().find_map(|left_out| {
        let mut others = Vec::with_capacity(shares.len());
        others.extend(
            shares
                .iter()
                .filter(|share| share.number() != left_out.number())
                .cloned(),
        );
        let key = combine(&others)?;

        let warning = format!(
            "share {} does not belong to the same set as the other shares",
            left_out.number()
        );
        print_labeled_error("Warning:", &warning);
        Some(key)
    })
}

/// Reads key shares from lines of standard input, or by prompting on a terminal.
struct ShareReader {
    is_terminal: bool,
    /// Number of the last line that was read from standard input, for error messages.
    line: usize,
}

impl ShareReader {
    fn open() -> Self {
        Self {
            is_terminal: io::stdin().is_terminal(),
            line: 0,
        }
    }

    /// Reads the next key share, or returns `None` at the end of the input. On a terminal, prompts
    /// again after an invalid share and treats an empty line as the end.
    fn next(&mut self, prompt: &str) -> Result<Option<KeyShare>, Failure> {
        if self.is_terminal {
            Self::next_from_terminal(prompt)
        } else {
            self.next_from_lines()
        }
    }

    fn next_from_terminal(prompt: &str) -> Result<Option<KeyShare>, Failure> {
        loop {
            let text = password::prompt_for_secret(prompt).map_err(ConnectError::KeyShare)?;
            if text.expose().trim().is_empty() {
                return Ok(None);
            }

            match KeyShare::parse(without_label(text.expose())) {
                Ok(share) => return Ok(Some(share)),
                Err(error) => print_labeled_error("Error:", &error.to_string()),
            }
        }
    }

    fn next_from_lines(&mut self) -> Result<Option<KeyShare>, Failure> {
        loop {
            // Reserve the capacity up front, because a reallocation would leave an unwiped copy of
            // the share.
            let mut line = Zeroizing::new(String::with_capacity(LINE_BYTES_MAX));
            self.line += 1;
            let bytes_read = io::stdin().lock().read_line(&mut line);
            if bytes_read.map_err(ConnectError::KeyShare)? == 0 {
                return Ok(None);
            }
            if line.trim().is_empty() {
                continue;
            }

            let invalid = |error| Failure::Refused(format!("line {}: {error}", self.line));
            return KeyShare::parse(without_label(&line))
                .map(Some)
                .map_err(invalid);
        }
    }
}

/// Strips a leading label such as `Share 2: ` from a key share.
fn without_label(text: &str) -> &str {
    match text.trim().split_once(": ") {
        Some((label, share)) if label.starts_with("Share ") => share,
        _ => text,
    }
}

/// Prompt of `kes cluster unseal`.
const PROMPT: &str = "Enter your key share: ";

/// One server's response to a key share.
#[derive(Serialize)]
struct Row<'a> {
    server: &'a str,
    #[serde(flatten)]
    status: Option<KeyShareStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Runs `kes cluster unseal`, which sends each key share to all servers. A server that waits for
/// shares opens its root key once it has enough of them.
pub(super) fn unseal(args: &UnsealArgs) -> Result<(), Failure> {
    let flags = &args.call.connection;
    Arguments::new("kes cluster unseal", &args.call.rest).finish()?;
    let output = Output::detect().with_json(args.call.json);

    let mut source = ShareReader::open();
    let first = source
        .next(PROMPT)?
        .ok_or_else(|| Failure::Refused("no key share entered".to_owned()))?;
    let mut next_share = Some(first);

    block_on(async {
        // No API key is needed, because the key share itself is the credential.
        let client = connect::connect_with_optional_credentials(flags)?.client;

        // A problem with one share doesn't keep the next from being sent. The command fails at the
        // end.
        let mut last_problem = None;
        while let Some(share) = next_share.take() {
            let responses = client.unseal(&share.to_text()).await;
            if let Some(problem) = problem_of(client.endpoints(), &responses) {
                last_problem = Some(problem);
            }

            let names = client.endpoints().iter().map(String::as_str);
            let rows: Vec<_> = names.zip(responses).map(Row::of).collect();
            print(&output, &rows)?;

            // A person at a terminal enters one share, whereas a pipe may deliver several.
            if !source.is_terminal {
                next_share = source.next(PROMPT)?;
            }
        }

        match last_problem {
            Some(problem) => Err(Failure::Refused(problem)),
            None => Ok(()),
        }
    })
}

/// Describes the most serious problem among the `responses` of the `servers` to one key share.
/// Returns `None` if all servers have accepted the share.
fn problem_of(
    servers: &[String],
    responses: &[Result<KeyShareStatus, ClientError>],
) -> Option<String> {
    let (failed_servers, errors): (Vec<&str>, Vec<&ClientError>) = servers
        .iter()
        .zip(responses)
        .filter_map(|(server, response)| Some((server.as_str(), response.as_ref().err()?)))
        .unzip();
    if errors.is_empty() {
        return None;
    }

    // A refusal has a 4xx status. Any other error with a status is a fault of the server, and an
    // error without a status means that the server has not responded.
    if errors.iter().any(|error| error.is_refusal()) {
        Some("a server refused a key share; see its answer above".to_owned())
    } else if let Some(server_error) = errors.iter().find(|error| error.status().is_some()) {
        Some(format!(
            "a server could not accept a key share: {server_error}; enter it again when that is \
             fixed"
        ))
    } else {
        Some(format!(
            "no answer from {}; enter the key share there again when the server is running",
            failed_servers.join(", ")
        ))
    }
}

impl<'a> Row<'a> {
    fn of((server, response): (&'a str, Result<KeyShareStatus, ClientError>)) -> Self {
        let (status, error) = match response {
            Ok(status) => (Some(status), None),
            Err(error) => (None, Some(error.to_string())),
        };
        Self {
            server,
            status,
            error,
        }
    }

    fn status_text(&self) -> String {
        match (&self.status, &self.error) {
            (Some(status), _) if status.shares >= status.required => {
                format!("root key {} is open", status.root_key)
            }
            (Some(status), _) => format!(
                "root key {} has {} of {} key shares{}",
                status.root_key,
                status.shares,
                status.required,
                if status.repeated {
                    "; this one was entered before"
                } else {
                    ""
                }
            ),
            (None, error) => error.clone().unwrap_or_default(),
        }
    }
}

fn print(output: &Output, rows: &[Row<'_>]) -> Result<(), Failure> {
    if !output.terminal {
        return output.print(&super::json_text(output, &rows)?);
    }
    let lines = rows.iter().map(|row| (row.server, row.status_text()));
    output.print(&super::rows(output, &lines.collect::<Vec<_>>()))
}
