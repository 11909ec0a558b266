//! `kes status` for several servers: one line per server. A failing server doesn't affect the other
//! lines.

use std::time::Duration;

use keswick_base::text::duration::display_seconds;
use keswick_base::text::printable::escape_for_display;
use keswick_client::{Client, ClientError};
use keswick_wire::status::StatusResponse;
use serde::Serialize;

use crate::failure::Failure;
use crate::terminal::output::{Output, Style, json};
use crate::terminal::width::align;

/// Timeout for a status request. It exceeds the server's own timeout for reaching its cluster.
const STATUS_TIMEOUT: Duration = Duration::from_secs(8);

const GOOD: Style = Style::rgb(0x0000_f700).bold();
const BAD: Style = Style::rgb(0x00fe_0000).bold();

/// Placeholder for a value that is unknown or doesn't apply.
const NONE: &str = "-";

/// One table row: a server's status, or the error if the request failed.
#[derive(Serialize)]
pub(crate) struct Row {
    endpoint: String,
    /// Whether the server is ready to serve keys.
    ok: bool,
    /// `up`, or `down` if the server has not responded.
    state: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    latency_ms: Option<u64>,
    /// How many log entries this server lags behind the most up-to-date server in the table.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<StatusResponse>,
}

/// Status of all servers.
#[derive(Serialize)]
pub(crate) struct Table {
    ok: bool,
    endpoints: Vec<Row>,
}

impl Table {
    /// Queries all servers of `client` concurrently.
    pub(crate) async fn fetch(client: &Client) -> Self {
        let responses = client.status_of_all(STATUS_TIMEOUT).await;
        let endpoints = client.endpoints().iter().map(String::as_str);
        Self::of(endpoints.zip(responses))
    }

    fn of<'a>(
        responses: impl Iterator<Item = (&'a str, Result<(StatusResponse, Duration), ClientError>)>,
    ) -> Self {
        let mut rows: Vec<Row> = responses
            .map(|(name, response)| Row::of(name, response))
            .collect();

        let newest = rows.iter().filter_map(Row::applied).max().unwrap_or(0);
        for row in &mut rows {
            row.lag = row.applied().map(|applied| newest - applied);
        }

        Self {
            ok: rows.iter().all(|row| row.ok),
            endpoints: rows,
        }
    }

    /// Returns whether every server is ready to serve keys.
    pub(crate) fn is_ok(&self) -> bool {
        self.ok
    }

    /// Formats the table as JSON with a trailing newline, indented if `pretty` is set.
    pub(crate) fn to_json(&self, pretty: bool) -> Result<String, Failure> {
        Ok(json(self, pretty)? + "\n")
    }

    /// Formats the table as aligned text.
    pub(crate) fn to_text(&self, output: &Output) -> String {
        const HEADER: [&str; 10] = [
            "Server", "State", "Phase", "Version", "Latency", "Role", "Term", "Lag", "Keystore",
            "Uptime",
        ];

        let cells: Vec<[String; 10]> = self.endpoints.iter().map(Row::cells).collect();
        let (header, lines) = align(HEADER, &cells, "  ");
        let header = format!("  {}\n", output.paint(Style::FAINT, &header));
        let lines = lines
            .into_iter()
            .map(|line| line + "\n")
            .collect::<Vec<_>>();

        // If the terminal is too narrow for the table, show each server as a list of labeled
        // values.
        let has_columns =
            output.fits(&header) && lines.iter().all(|line| output.fits(&format!("● {line}")));

        let mut text = if has_columns { header } else { String::new() };
        for ((row, cells), line) in self.endpoints.iter().zip(&cells).zip(lines) {
            let dot = output.paint(if row.ok { GOOD } else { BAD }, "●");
            let values = if has_columns {
                line
            } else {
                output.record(HEADER, cells)
            };
            text.push_str(&format!("{dot} {values}"));
            if !row.error.is_empty() {
                text.push_str(&output.wrap("    ", &row.error));
            }
        }
        text
    }
}

impl Row {
    fn of(endpoint: &str, response: Result<(StatusResponse, Duration), ClientError>) -> Self {
        let endpoint = endpoint.trim_start_matches("https://").to_owned();
        match response {
            Ok((status, latency)) => Self {
                endpoint,
                ok: matches!(phase(&status), "ready"),
                state: "up",
                error: String::new(),
                // Round to the nearest millisecond.
                latency_ms: u64::try_from((latency.as_micros() + 500) / 1000).ok(),
                lag: None,
                status: Some(status),
            },
            Err(error) => Self {
                endpoint,
                ok: false,
                // An error with an HTTP status comes from the server, which is therefore running.
                state: if error.status().is_some() {
                    "up"
                } else {
                    "down"
                },
                error: error.to_string().replace('\n', " "),
                latency_ms: None,
                lag: None,
                status: None,
            },
        }
    }

    /// Returns the index of the last Raft log entry that the server has applied, or `None` if it
    /// has not responded or is not a cluster node.
    fn applied(&self) -> Option<u64> {
        Some(self.status.as_ref()?.cluster.as_ref()?.applied)
    }

    fn cells(&self) -> [String; 10] {
        let none = || NONE.to_owned();
        let status = self.status.as_ref();
        let cluster = status.and_then(|status| status.cluster.as_ref());
        let keystore = status.map(|status| match &status.keystore {
            Some(keystore) => keystore.state.clone(),
            None if status.keystore_unavailable => "unavailable".to_owned(),
            None => "ok".to_owned(),
        });

        [
            self.endpoint.clone(),
            self.state.to_owned(),
            status.map_or_else(none, all_phases),
            status.map_or_else(none, |status| status.version.clone()),
            self.latency_ms.map_or_else(none, |ms| format!("{ms}ms")),
            cluster.map_or_else(none, |cluster| cluster.role.clone()),
            cluster.map_or_else(none, |cluster| cluster.term.to_string()),
            self.lag.map_or_else(none, |lag| lag.to_string()),
            keystore.unwrap_or_else(none),
            status.map_or_else(none, |status| display_seconds(status.uptime).to_string()),
        ]
    }
}

/// Formats a server's phase (its readiness state), followed by any further reasons why it is not
/// ready.
pub(crate) fn all_phases(status: &StatusResponse) -> String {
    let others = status.other_phases.iter().map(String::as_str);
    let phases = std::iter::once(phase(status))
        .chain(others)
        .collect::<Vec<_>>();
    escape_for_display(&phases.join(", ")).into_owned()
}

/// Returns a server's phase (its readiness state). Falls back to the keystore status if the server
/// reports no phase.
pub(super) fn phase(status: &StatusResponse) -> &str {
    match status.phase.as_str() {
        "" if status.keystore_unreachable => "keystore unreachable",
        "" if status.keystore_unavailable => "keystore unavailable",
        "" => "ready",
        phase => phase,
    }
}

#[cfg(test)]
mod tests {
    use keswick_wire::status::NodeStatus;

    use super::*;
    use crate::terminal::output::ColorSupport;

    fn status(role: &str, phase: &str, applied: u64) -> StatusResponse {
        StatusResponse {
            version: "v1".to_owned(),
            phase: phase.to_owned(),
            cluster: Some(NodeStatus {
                role: role.to_owned(),
                term: 7,
                applied,
                ..NodeStatus::default()
            }),
            ..StatusResponse::default()
        }
    }

    fn table(responses: Vec<Result<StatusResponse, ClientError>>) -> Table {
        let names = ["https://a:7373", "https://b:7373", "https://c:7373"];
        let latency = Duration::from_millis(3);
        let responses = responses
            .into_iter()
            .map(|response| response.map(|status| (status, latency)));
        Table::of(names.into_iter().zip(responses))
    }

    #[test]
    fn a_server_that_rejects_the_client_is_up_and_does_not_affect_other_rows() {
        let denied = ClientError::api(403, "not authorized".to_owned());
        let table = table(vec![
            Ok(status("leader", "ready", 42)),
            Err(denied),
            Ok(status("follower", "no quorum", 40)),
        ]);
        assert!(!table.is_ok());

        let output = Output {
            terminal: false,
            palette: ColorSupport::None,
            width: None,
        };
        let expected = "  Server  State  Phase      Version  Latency  Role      Term  Lag  \
                        Keystore  Uptime\n\
                        ● a:7373  up     ready      v1       3ms      leader    7     0    \
                        ok        0s\n\
                        ● b:7373  up     -          -        -        -         -     -    \
                        -         -\n    \
                        not authorized\n\
                        ● c:7373  up     no quorum  v1       3ms      follower  7     2    \
                        ok        0s\n";
        assert_eq!(table.to_text(&output), expected);

        let line = table.to_json(false).expect("JSON");
        assert_eq!(line.lines().count(), 1, "{line}");
        assert!(
            line.contains("\"endpoint\":\"b:7373\",\"ok\":false,\"state\":\"up\""),
            "{line}"
        );
    }

    #[test]
    fn the_status_of_an_older_server_fills_a_row() {
        let ready = StatusResponse::default();
        let unreachable = StatusResponse {
            keystore_unavailable: true,
            keystore_unreachable: true,
            ..StatusResponse::default()
        };
        assert!(table(vec![Ok(ready.clone())]).is_ok());
        assert!(!table(vec![Ok(ready), Ok(unreachable)]).is_ok());
    }
}
