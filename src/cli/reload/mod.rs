//! `kes reload`: makes servers read their configuration files again, and prints the result of each.
//!
//! Here, a server is an address that the command sends its request to. Each server reports the
//! members of its cluster, so the command also notices members that it has not reached.

pub(crate) mod args;

use std::collections::BTreeMap;

use keswick_base::text::printable::escape_for_display;
use keswick_client::ClientError;
use keswick_diagnosis::differing_settings;
use keswick_wire::reload::{ReloadReport, ReloadResult};
use serde::Serialize;

use self::args::ReloadArgs;
use super::args::positional::Arguments;
use super::failure::Failure;
use super::loaded_directory::connect_to_all;
use super::terminal::output::Output;
use super::terminal::progress::with_progress;

/// Result of the command, in the form of the JSON output.
#[derive(Serialize)]
struct Summary {
    /// Whether all servers and all members have applied their files.
    ok: bool,
    /// The given servers in their order, followed by the members that have not responded.
    servers: Vec<Row>,
    /// Settings that differ between the nodes, which may mean that a file was not edited.
    warnings: Vec<String>,
}

/// Result of one server or member. Unknown texts are empty.
#[derive(Default, Serialize)]
struct Row {
    endpoint: String,
    node: String,
    host: String,
    result: Outcome,
    message: String,
    needs_restart: Vec<String>,
    warnings: Vec<String>,
}

/// What is known about the files of a server after the command.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Applied,
    /// The server has applied only some changes. The others need a restart, or have failed.
    Partial,
    /// The server has responded that it has not applied its files.
    Failed,
    /// The request was not sent to the server.
    NotReached,
    /// The server may have received the request, but has not sent a result.
    #[default]
    Unknown,
}

/// Runs `kes reload`.
pub(crate) async fn run(args: &ReloadArgs) -> Result<(), Failure> {
    Arguments::new("kes reload", &args.rest).finish()?;
    let connection = connect_to_all(&args.connection).await?;
    let client = &connection.client;
    let results = with_progress("reloading", client.reload_all()).await;
    let summary = Summary::new(&connection.endpoints, &results);

    let output = Output::detect();
    if args.json {
        output.print_json(&summary, output.terminal)?;
    } else {
        output.print(&summary.to_text())?;
    }

    if !summary.ok {
        let message =
            "not all servers have applied their files; the former settings may still be in effect";
        return Err(Failure::Refused(message.to_owned()));
    }
    Ok(())
}

impl Summary {
    fn new(endpoints: &[String], results: &[Result<ReloadReport, ClientError>]) -> Self {
        let rows = endpoints.iter().zip(results).map(|(endpoint, result)| Row {
            endpoint: endpoint.clone(),
            ..result.as_ref().map_or_else(Row::of_error, Row::of_report)
        });
        let reports = results.iter().flatten().collect::<Vec<_>>();
        let servers = rows.chain(missing_members(&reports)).collect::<Vec<_>>();

        let settings = reports
            .iter()
            .map(|report| (report.node.as_str(), &report.settings));
        Self {
            ok: servers.iter().all(|row| row.result == Outcome::Applied),
            servers,
            warnings: differing_settings(&settings.collect()),
        }
    }

    fn to_text(&self) -> String {
        let rows = self.servers.iter().flat_map(Row::lines);
        let warnings = self.warnings.iter().map(|text| format!("warning: {text}"));
        rows.chain(warnings)
            .map(|line| format!("{}\n", escape_for_display(&line)))
            .collect()
    }
}

/// Returns a row for each member that is named in one of `reports`, but has not sent a report
/// itself.
fn missing_members(reports: &[&ReloadReport]) -> Vec<Row> {
    let has_responded = |id: &str, name: &str| {
        reports.iter().any(|report| {
            // Compare the IDs, because nodes of different clusters may have the same name. A node
            // that is still starting reports no ID, so match it by name. Its report is a failure,
            // so a wrong match can't make the command succeed.
            let is_starting = report.node_id.is_empty();
            report.node_id == id || (is_starting && report.node == name)
        })
    };

    // Every report lists all members, so collect them by ID to remove duplicates.
    let missing = reports
        .iter()
        .flat_map(|report| &report.members)
        .filter(|(id, name)| !has_responded(id, name))
        .collect::<BTreeMap<_, _>>();
    let mut rows = missing
        .into_values()
        .map(|name| Row {
            node: name.clone(),
            result: Outcome::NotReached,
            message:
                "no result came from this member; if it runs, include its own address in --server"
                    .to_owned(),
            ..Row::default()
        })
        .collect::<Vec<_>>();
    rows.sort_by(|one, other| one.node.cmp(&other.node));
    rows
}

impl Row {
    /// Converts the response of a server. The caller fills in `endpoint`.
    fn of_report(report: &ReloadReport) -> Self {
        Self {
            endpoint: String::new(),
            node: report.node.clone(),
            host: report.host.clone(),
            result: match report.result {
                ReloadResult::Applied => Outcome::Applied,
                ReloadResult::Partial => Outcome::Partial,
                ReloadResult::Failed => Outcome::Failed,
            },
            message: report.message.clone(),
            needs_restart: report.needs_restart.clone(),
            warnings: report.warnings.clone(),
        }
    }

    /// Converts a failed request. A 4xx status or an unsent request proves that nothing was
    /// applied. After any other error, the outcome is unknown. The caller fills in `endpoint`.
    fn of_error(error: &ClientError) -> Self {
        let (result, message) = match error {
            ClientError::Api { status: 404, .. } => (
                Outcome::Failed,
                "the server runs a release without this command; send SIGHUP to it, and read its \
                 standard error"
                    .to_owned(),
            ),
            ClientError::Api {
                status: 403,
                message,
                ..
            } => (
                Outcome::Failed,
                format!(
                    "{message}; only the admin may reload, and a new 'admin.identity' counts only \
                     after the reload"
                ),
            ),
            ClientError::Api {
                status: 400..500,
                message,
                ..
            } => (Outcome::Failed, message.clone()),
            ClientError::Connection {
                is_unsent: true,
                cause,
                ..
            } => (Outcome::NotReached, cause.clone()),
            ClientError::Tls { cause, .. } => (Outcome::NotReached, format!("tls: {cause}")),
            error => (Outcome::Unknown, format!("{error}; repeat the command")),
        };

        Self {
            result,
            message,
            ..Self::default()
        }
    }

    /// Names the server with what is known of its node name, its address and its host.
    fn label(&self) -> String {
        let Self {
            node,
            endpoint,
            host,
            ..
        } = self;

        if endpoint.is_empty() {
            node.clone()
        } else if !node.is_empty() {
            format!("{node} ({endpoint})")
        } else if !host.is_empty() {
            format!("{endpoint} (host {host})")
        } else {
            endpoint.clone()
        }
    }

    fn lines(&self) -> Vec<String> {
        let name = self.label();
        let result = match self.result {
            Outcome::Applied => "applied",
            Outcome::Partial => "applied in part",
            Outcome::Failed => "not applied",
            Outcome::NotReached => "not reached",
            Outcome::Unknown => "result unknown",
        };

        let mut lines = vec![match &*self.message {
            "" => format!("{name}: {result}"),
            message => format!("{name}: {result}: {message}"),
        }];
        lines.extend(self.needs_restart.iter().map(|text| format!("    {text}")));
        lines.extend(
            self.warnings
                .iter()
                .map(|text| format!("    warning: {text}")),
        );
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the report of a successful reload. `members` has the ID and the name of each member
    /// of the node's cluster.
    fn applied(node: &str, id: &str, members: [(&str, &str); 2]) -> ReloadReport {
        ReloadReport {
            result: ReloadResult::Applied,
            node: node.to_owned(),
            node_id: id.to_owned(),
            members: members
                .map(|(id, name)| (id.to_owned(), name.to_owned()))
                .into(),
            ..ReloadReport::default()
        }
    }

    #[test]
    fn a_node_of_another_cluster_does_not_count_for_a_member_with_its_name() {
        let results = [
            Ok(applied("a", "1", [("1", "a"), ("2", "b")])),
            Ok(applied("b", "4", [("3", "a"), ("4", "b")])),
        ];
        let summary = Summary::new(&["x:1".to_owned(), "y:1".to_owned()], &results);
        assert!(!summary.ok);
        assert_eq!(summary.to_text().matches("not reached").count(), 2);
    }

    #[test]
    fn an_old_release_and_a_timeout_are_not_successes() {
        for (status, text) in [(404, "send SIGHUP"), (503, "result unknown")] {
            let error = ClientError::api(status, String::new());
            let summary = Summary::new(&["x:1".to_owned()], &[Err(error)]);
            assert!(!summary.ok && summary.to_text().contains(text), "{status}");
        }
    }
}
