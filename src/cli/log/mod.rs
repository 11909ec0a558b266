//! `kes log`: streams the audit events or the error log of all given servers.

pub(crate) mod args;
pub(crate) mod level;

use std::cell::Cell;
use std::io::{self, IsTerminal as _};

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use keswick_base::text::printable::{
    escape_for_display, escape_json_for_display, escape_lines_for_display,
};
use keswick_client::Client;
use keswick_wire::log::AuditEvent;

use self::args::{LogArgs, LogCommand};
use super::args::duration;
use super::connect;
use super::failure::{Failure, NO_PREFIX, OrFailure};
use super::terminal::output::{Output, Style, print_labeled_error, print_stderr};
use super::terminal::time;
use super::terminal::width::pad;

/// Prefix for connection errors. It says "error log" for the audit stream too, because scripts may
/// match the text.
const CONTEXT: &str = "failed to connect to error log: ";

const HEADER: Style = Style {
    underline: true,
    ..Style::BOLD
};
const OK: Style = Style::rgb(0x0000_ff00);
const FAILED: Style = Style::rgb(0x00ff_0000);

/// Runs `kes log` until all servers have ended their streams, or the user presses Ctrl-C.
pub(crate) async fn run(args: &LogArgs) -> Result<(), Failure> {
    if let Some(LogCommand::Level(args)) = &args.command {
        return level::run(args).await;
    }

    if !args.rest.is_empty() {
        return Err(Failure::usage("kes log", "too many arguments"));
    }
    if args.audit == Some(true) && args.error {
        let message = "cannot display audit and error logs at the same time";
        return Err(Failure::Refused(message.to_owned()));
    }

    let connection = connect::connect(&args.connection)?;
    // The audit log is the default, so `--audit=false` without `--error` selects no log at all.
    if args.audit == Some(false) && !args.error {
        return Err(Failure::Incomplete("kes log".to_owned()));
    }

    if io::stderr().is_terminal() && !args.json {
        print_stderr(&format!(
            "Following {}; Ctrl-C ends it\n",
            connection.endpoints.join(", ")
        ));
    }

    let printer = EventPrinter {
        args,
        output: Output::detect(),
        names_servers: connection.endpoints.len() > 1,
        has_header: Cell::new(false),
    };

    let clients = connection.client.servers();
    let following = printer.follow_all(&clients, &connection.endpoints);
    tokio::select! {
        result = following => result,
        // Ctrl-C is the normal end of the text output. With `--json`, it is reported as the error
        // "context canceled", for which the empty context adds no prefix.
        _ = tokio::signal::ctrl_c() => if args.json {
            Err(Failure::Interrupted { context: Some(String::new()) })
        } else {
            Ok(())
        },
    }
}

/// Prints the events of one or more servers.
struct EventPrinter<'a> {
    args: &'a LogArgs,
    output: Output,
    /// Whether each line of text ends with the address of its server.
    names_servers: bool,
    /// Whether the header of the table has been printed.
    has_header: Cell<bool>,
}

impl EventPrinter<'_> {
    /// Follows all servers until the last stream ends, and returns the result of that stream. Warns
    /// about each stream that ends earlier. `servers` has the address of each of the `clients`.
    async fn follow_all(&self, clients: &[Client], servers: &[String]) -> Result<(), Failure> {
        let streams = clients.iter().zip(servers).map(async |(client, server)| {
            if self.args.error {
                (server, self.follow_errors(client, server).await)
            } else {
                (server, self.follow_audit(client, server).await)
            }
        });

        let mut streams = streams.collect::<FuturesUnordered<_>>();
        while let Some((server, result)) = streams.next().await {
            // If standard output has failed, the other streams could not print their events either.
            if streams.is_empty() || matches!(result, Err(Failure::Output(_))) {
                return result;
            }

            let reason = result.map_or_else(
                |failure| failure.to_string(),
                |()| "it has ended the stream".to_owned(),
            );
            print_labeled_error("WARNING:", &format!("not following {server}: {reason}"));
        }
        Ok(())
    }

    async fn follow_errors(&self, client: &Client, server: &str) -> Result<(), Failure> {
        let mut events = client.error_log().await.or_failure(CONTEXT)?;
        while let Some(event) = events.next().await {
            let event = event.or_failure(NO_PREFIX)?;
            warn_if_lost(event.lost, server);
            if self.args.json {
                self.print_json(&event.to_line())?;
            } else {
                self.print_text(
                    &escape_lines_for_display(event.message.trim_end_matches('\n')),
                    server,
                )?;
            }
        }
        Ok(())
    }

    async fn follow_audit(&self, client: &Client, server: &str) -> Result<(), Failure> {
        let mut events = client.audit_log().await.or_failure(CONTEXT)?;
        // The streams of all servers share one table, so only the first prints the header.
        if !self.args.json && !self.has_header.replace(true) {
            // The time column has `HH:MM:SS` and the zone.
            let width = 8 + time::zone_suffix().len();
            let header = format!(
                "{:<width$}    {:<6}    {:<20}    {:<15}    {:<30}    Latency",
                "Time", "Status", "Identity", "IP", "API"
            );
            self.output
                .print(&self.output.wrap("", &self.output.paint(HEADER, &header)))?;
        }

        while let Some(event) = events.next().await {
            let event = event.or_failure(NO_PREFIX)?;
            warn_if_lost(event.lost, server);
            if self.args.json {
                self.print_json(&event.to_client_line())?;
            } else {
                let line = self.output.wrap("", &audit_line(&self.output, &event));
                self.print_text(line.trim_end(), server)?;
            }
        }
        Ok(())
    }

    fn print_json(&self, line: &[u8]) -> Result<(), Failure> {
        self.output
            .print(&escape_json_for_display(&String::from_utf8_lossy(line)))
    }

    fn print_text(&self, text: &str, server: &str) -> Result<(), Failure> {
        let line = if self.names_servers {
            format!("{text}    server={server}\n")
        } else {
            format!("{text}\n")
        };
        self.output.print(&line)
    }
}

fn warn_if_lost(lost_count: Option<u64>, server: &str) {
    if let Some(count) = lost_count {
        let warning = format!(
            "{count} events of {server} are missing here, because the output was read too slowly"
        );
        print_labeled_error("WARNING:", &warning);
    }
}

/// Formats an audit event as a table row.
fn audit_line(output: &Output, event: &AuditEvent) -> String {
    let style = if event.response.code == 200 {
        OK
    } else {
        FAILED
    };
    let status = output.paint(style, &format!("{:<5}", event.response.code));
    let identity: String = event.request.identity.chars().take(20).collect();
    let ip = match event.request.ip.as_str() {
        "" => "<unknown>",
        ip => ip,
    };

    format!(
        "{}    {status}     {}    {}    {}    {}",
        time::time_of_day_in_server_zone(&event.time),
        pad(&escape_for_display(&identity), 20),
        pad(&escape_for_display(ip), 15),
        pad(&escape_for_display(&event.request.path), 30),
        duration::format(event.response.time),
    )
}
