//! `kes status`: shows whether a server is up and healthy.

pub(crate) mod args;
pub(crate) mod table;

use keswick_base::text::printable::escape_for_display;
use keswick_base::text::units::{amount_or_unknown, size, uptime};
use keswick_client::wait::NotYet;
use keswick_client::{Client, ClientError};
use keswick_wire::status::{
    ApiRoute, CacheStatus, KeystoreMigration, KeystoreStatus, NodeStatus, StatusResponse,
};
use serde::Serialize;

use self::args::{Check, StatusArgs};
use self::table::{Table, all_phases};
use super::args::duration;
use super::connect::{self, Connection};
use super::failure::{Failure, NO_PREFIX, OrFailure};
use super::terminal::output::{Output, Style};
use super::terminal::watch::watch;
use super::wait::wait_until;

const DOT: Style = Style::rgb(0x0000_f700).bold();
const ENDPOINT: Style = Style::rgb(0x0000_afaf).bold();

/// Runs `kes status`. A server with an unreachable keystore counts as up, and the output shows the
/// keystore's state.
pub(crate) async fn run(args: &StatusArgs) -> Result<(), Failure> {
    if !args.rest.is_empty() {
        return Err(Failure::usage("kes status", "too many arguments"));
    }

    // A health check (`Check`) only tests liveness or readiness, and may run without credentials.
    let connection = match args.check {
        Some(_) => connect::connect_with_optional_credentials(&args.connection())?,
        None => connect::connect(&args.connection())?,
    };

    if let Some(limit) = args.wait.limit() {
        let servers = connection.client.servers();
        wait_until("Waiting for the servers", limit, async || {
            check_all(&servers, args.check).await
        })
        .await?;
    }

    if let Some(kind) = args.check {
        return check(kind, &connection.client).await.or_failure(NO_PREFIX);
    }

    // Several servers get one line each, except with `--api`, which describes a single server.
    let wants_table = connection.endpoints.len() > 1 && !args.api;
    if wants_table || args.watch.interval().is_some() {
        return show_all(args, &connection.client).await;
    }

    show_one(args, &connection).await
}

/// Prints the status of a single server, and its API routes with `--api`.
async fn show_one(args: &StatusArgs, connection: &Connection) -> Result<(), Failure> {
    let (status, latency) = connection.client.status().await.or_failure(NO_PREFIX)?;
    let mut apis = if args.api {
        Some(connection.client.apis().await.or_failure(NO_PREFIX)?)
    } else {
        None
    };
    if let Some(apis) = &mut apis {
        apis.sort_by(|a, b| (&a.path, &a.method).cmp(&(&b.path, &b.method)));
    }

    let output = Output::detect().with_color(args.color.color);
    if args.json {
        let may_indent = !args.short;
        return match &apis {
            Some(apis) => output.print_json(
                &apis.iter().map(RouteJson::of).collect::<Vec<_>>(),
                may_indent,
            ),
            None => output.print_json(&StatusJson::of(&status), may_indent),
        };
    }

    let endpoint = connection
        .endpoints
        .first()
        .map(String::as_str)
        .unwrap_or_default();
    let mut text = format!(
        "{} {}\n",
        output.paint(DOT, "●"),
        output.paint(ENDPOINT, endpoint)
    );
    if !args.short {
        // Round to the nearest millisecond.
        let milliseconds = u64::try_from((latency.as_micros() + 500) / 1000).unwrap_or(0);
        text.push_str(&details(&output, &status, milliseconds));
    }
    if let Some(apis) = &apis {
        text.push_str(&api_table(&output, apis));
    }
    output.print(&text)
}

/// Prints one line per server, either once or repeatedly in watch mode. Outside of watch mode,
/// fails unless all servers are ready.
async fn show_all(args: &StatusArgs, client: &Client) -> Result<(), Failure> {
    let output = Output::detect().with_color(args.color.color);
    if let Some(interval) = args.watch.interval() {
        let frame = || async {
            let table = Table::fetch(client).await;
            if args.json {
                table.to_json(/* pretty */ false).unwrap_or_default()
            } else {
                table.to_text(&output)
            }
        };
        return watch(interval, &output, frame).await;
    }

    let table = Table::fetch(client).await;
    if args.json {
        let is_pretty = output.terminal && !args.short;
        output.print(&table.to_json(is_pretty)?)?;
    } else {
        output.print(&table.to_text(&output))?;
    }

    if table.is_ok() {
        Ok(())
    } else {
        Err(Failure::NotReady)
    }
}

/// Runs the selected health check: liveness or readiness.
async fn check(kind: Check, client: &Client) -> Result<(), ClientError> {
    match kind {
        Check::Live => match client.live().await {
            // Older releases and MinIO KES have no liveness route, so request the version instead.
            Err(ClientError::Api { status: 404, .. }) => client.version().await.map(drop),
            live => live,
        },
        Check::Ready => client.ready().await,
    }
}

/// Succeeds if all `servers` pass the health check `kind`. If `kind` is `None`, each must instead
/// report in its status that it is ready.
async fn check_all(servers: &[Client], kind: Option<Check>) -> Result<(), NotYet> {
    for server in servers {
        match kind {
            Some(kind) => check(kind, server).await?,
            None => check_phase_is_ready(server).await?,
        }
    }
    Ok(())
}

/// Succeeds if the status of `server` has the phase (readiness state) `ready`.
async fn check_phase_is_ready(server: &Client) -> Result<(), NotYet> {
    let (status, _) = server.status().await?;
    match table::phase(&status) {
        "ready" => Ok(()),
        phase => Err(NotYet::Pending(format!(
            "{}: {phase}",
            server.endpoints().concat()
        ))),
    }
}

/// JSON output for a server's status. Zero-valued fields are omitted.
#[derive(Serialize)]
struct StatusJson<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    version: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    os: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    arch: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    uptime: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    num_cpu: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    num_cpu_used: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mem_heap_used: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mem_stack_used: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keystore_latency: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keystore_unreachable: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keystore_unavailable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    keystore: Option<&'a KeystoreStatus>,
    #[serde(skip_serializing_if = "str::is_empty")]
    phase: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    other_phases: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    certificate_expires: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<&'a NodeStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cache: Option<&'a CacheStatus>,
}

impl<'a> StatusJson<'a> {
    fn of(status: &'a StatusResponse) -> Self {
        Self {
            version: &status.version,
            os: &status.os,
            arch: &status.arch,
            uptime: non_zero(status.uptime),
            num_cpu: non_zero(status.num_cpu),
            num_cpu_used: non_zero(status.num_cpu_used),
            mem_heap_used: non_zero(status.mem_heap_used),
            mem_stack_used: non_zero(status.mem_stack_used),
            keystore_latency: non_zero(status.keystore_latency),
            keystore_unreachable: status.keystore_unreachable,
            keystore_unavailable: status.keystore_unavailable,
            keystore: status.keystore.as_ref(),
            phase: &status.phase,
            other_phases: &status.other_phases,
            certificate_expires: &status.certificate_expires,
            cluster: status.cluster.as_ref(),
            cache: status.cache.as_ref(),
        }
    }
}

/// JSON output for an API route. Zero-valued fields are omitted.
#[derive(Serialize)]
struct RouteJson<'a> {
    method: &'a str,
    path: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_body: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout: Option<u64>,
}

impl<'a> RouteJson<'a> {
    fn of(route: &'a ApiRoute) -> Self {
        Self {
            method: &route.method,
            path: &route.path,
            max_body: non_zero(route.max_body),
            timeout: non_zero(route.timeout),
        }
    }
}

fn non_zero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

/// Formats the detail rows that follow the endpoint line.
fn details(output: &Output, status: &StatusResponse, latency_ms: u64) -> String {
    let row = |label: &str, value: &str| {
        format!(
            "  {} {value}\n",
            output.paint(Style::FAINT, &format!("{label:<8}"))
        )
    };

    let mut text = [
        row("Version", &status.version),
        row("Uptime", &uptime(status.uptime)),
        row(
            "Latency",
            &duration::format(latency_ms.saturating_mul(1_000_000)),
        ),
        row("OS", &status.os),
        row("CPUs", &format!("{} {}", status.num_cpu_used, status.arch)),
        format!("  {}  \n", output.paint(Style::FAINT, "Memory")),
        row("· Heap", &amount_or_unknown(status.mem_heap_used, size)),
        row("· Stack", &amount_or_unknown(status.mem_stack_used, size)),
    ]
    .concat();

    if !status.phase.is_empty() {
        text.push_str(&row("Phase", &all_phases(status)));
    }
    let cluster = status.cluster.as_ref();
    if let Some(cluster) = cluster.filter(|cluster| !cluster.problem.is_empty()) {
        text.push_str(&row("Problem", &cluster.problem));
    }

    // A server that reports its phase (readiness state) may also set `keystore_unavailable` when it
    // is not ready for other reasons. So trust that flag only if there is no phase.
    let is_keystore_at_fault = status.keystore_unavailable && status.phase.is_empty();
    if status.keystore_unreachable || is_keystore_at_fault {
        text.push_str(&row("Keystore", "unreachable"));
    } else if let Some(keystore) = &status.keystore {
        text.push_str(&row("Keystore", &keystore.state));
    }
    if let Some(keystore) = &status.keystore {
        for (label, value) in keystore_rows(keystore) {
            text.push_str(&row(label, &value));
        }
    }

    if let Some(cache) = &status.cache {
        text.push_str(&row("Cache", &cache_text(cache)));
    }
    if !status.certificate_expires.is_empty() {
        let end = escape_for_display(&status.certificate_expires);
        text.push_str(&row("TLS", &format!("certificate valid until {end}")));
    }
    text
}

/// Returns the detail rows that follow the `Keystore` row.
fn keystore_rows(keystore: &KeystoreStatus) -> Vec<(&'static str, String)> {
    let store = match keystore.location.as_str() {
        "" => keystore.kind.clone(),
        location => format!("{}: {location}", keystore.kind),
    };
    let mut rows = vec![("· Store", store)];

    if !keystore.since.is_empty() {
        let since = format!("{} since {}", keystore.state, keystore.since);
        rows.push(("· State", since));
    }
    if !keystore.error.is_empty() {
        rows.push(("· Error", keystore.error.clone()));
        let last = match keystore.last_success.as_str() {
            "" => "never",
            last => last,
        };
        rows.push(("· OK at", last.to_owned()));
    }

    if let Some(migration) = &keystore.migration {
        rows.extend(migration_rows(migration));
    }
    rows
}

/// Returns the rows that show the progress of a keystore migration.
fn migration_rows(migration: &KeystoreMigration) -> Vec<(&'static str, String)> {
    let KeystoreMigration {
        to,
        step,
        seen,
        copied,
        ..
    } = migration;

    let progress = format!("{step}, {seen} keys compared, {copied} copied");
    let mut rows = vec![("· To", to.clone()), ("· Moving", progress)];
    if !migration.problem.is_empty() {
        rows.push(("· Error", migration.problem.clone()));
    }
    if !migration.skipped.is_empty() {
        // The precision limits how many entries are named.
        rows.push(("· Skipped", format!("{:.20}", migration.skipped)));
    }
    rows
}

/// Describes the key cache. `offline_since` is empty while the keystore is online, and
/// `offline_until` is empty unless cached keys are kept beyond their normal expiry.
fn cache_text(cache: &CacheStatus) -> String {
    let keys = cache.keys;
    match (cache.offline_since.as_str(), cache.offline_until.as_str()) {
        ("", _) => format!("{keys} keys"),
        (since, "") => format!("{keys} keys, offline since {since}, normal expiry applies"),
        (since, until) => format!("{keys} keys, offline since {since}, kept until {until}"),
    }
}

/// Formats the table of API routes, preceded by an empty line.
fn api_table(output: &Output, apis: &[ApiRoute]) -> String {
    let header = format!("  {:<7} {:<28} {}", "Method", "API", "Timeout");
    let mut text = format!("\n{}\n", output.paint(Style::FAINT, &header));
    for api in apis {
        let timeout = match api.timeout {
            0 => "Inf".to_owned(),
            seconds => duration::format(seconds.saturating_mul(1_000_000_000)),
        };
        text.push_str(&format!("  {:<7} {:<28} {timeout}\n", api.method, api.path));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::output::{ColorSupport, json};

    #[test]
    fn an_unreachable_keystore_is_shown_and_not_fatal() {
        let status = StatusResponse {
            version: "v".to_owned(),
            keystore_unreachable: true,
            ..StatusResponse::default()
        };
        let text = json(&StatusJson::of(&status), /* indent */ false).expect("JSON");
        assert_eq!(text, "{\"version\":\"v\",\"keystore_unreachable\":true}");
        let output = Output {
            terminal: false,
            palette: ColorSupport::None,
            width: None,
        };
        assert!(details(&output, &status, 3).ends_with("  Keystore unreachable\n"));
    }

    #[test]
    fn an_unready_phase_is_not_shown_as_a_keystore_failure() {
        let status = StatusResponse {
            keystore_unavailable: true,
            keystore: Some(KeystoreStatus {
                kind: "Cluster".to_owned(),
                state: "ok".to_owned(),
                ..KeystoreStatus::default()
            }),
            phase: "sealed".to_owned(),
            cluster: Some(NodeStatus {
                node: "node1".to_owned(),
                role: "follower".to_owned(),
                ..NodeStatus::default()
            }),
            ..StatusResponse::default()
        };
        let output = Output {
            terminal: false,
            palette: ColorSupport::None,
            width: None,
        };

        let text = details(&output, &status, 3);
        let expected = "  Phase    sealed\n  Keystore ok\n  · Store  Cluster\n";
        assert!(text.ends_with(expected), "{text}");

        let json = json(&StatusJson::of(&status), /* indent */ false).expect("JSON");
        let expected = "\"phase\":\"sealed\",\"cluster\":{\"node\":\"node1\",\"role\":\"follower\"";
        assert!(json.contains(expected), "{json}");
    }

    #[test]
    fn keystore_problems_are_shown() {
        let status = StatusResponse {
            keystore_unavailable: true,
            keystore_unreachable: true,
            keystore: Some(KeystoreStatus {
                kind: "Hashicorp Vault".to_owned(),
                location: "https://vault:8200".to_owned(),
                state: "circuit open".to_owned(),
                since: "2026-01-02T03:04:05Z".to_owned(),
                error: "vault: no".to_owned(),
                last_success: String::new(),
                migration: Some(KeystoreMigration {
                    to: "Filesystem: /keys".to_owned(),
                    step: "copying".to_owned(),
                    seen: 5,
                    copied: 3,
                    conflicts: Vec::new(),
                    problem: "vault: sealed".to_owned(),
                    ..KeystoreMigration::default()
                }),
            }),
            cache: Some(CacheStatus {
                keys: 2,
                offline_since: "2026-01-02T03:04:06Z".to_owned(),
                offline_until: "2026-01-02T03:05:06Z".to_owned(),
            }),
            ..StatusResponse::default()
        };
        let output = Output {
            terminal: false,
            palette: ColorSupport::None,
            width: None,
        };

        let text = details(&output, &status, 3);
        let expected = "  Keystore unreachable\n  \
                        · Store  Hashicorp Vault: https://vault:8200\n  \
                        · State  circuit open since 2026-01-02T03:04:05Z\n  \
                        · Error  vault: no\n  \
                        · OK at  never\n  \
                        · To     Filesystem: /keys\n  \
                        · Moving copying, 5 keys compared, 3 copied\n  \
                        · Error  vault: sealed\n  \
                        Cache    2 keys, offline since 2026-01-02T03:04:06Z, kept until \
                        2026-01-02T03:05:06Z\n";
        assert!(text.ends_with(expected), "{text}");

        let json = json(&StatusJson::of(&status), /* indent */ false).expect("JSON");
        assert!(json.contains("\"state\":\"circuit open\""), "{json}");
    }

    #[test]
    fn the_rows_match_minio_kes() {
        let status = StatusResponse {
            version: "2025-05-27T18-49-52Z".to_owned(),
            os: "linux".to_owned(),
            arch: "amd64".to_owned(),
            uptime: 29,
            num_cpu: 4,
            num_cpu_used: 2,
            mem_heap_used: 2_622_464,
            mem_stack_used: 655_360,
            ..StatusResponse::default()
        };
        let output = Output {
            terminal: false,
            palette: ColorSupport::None,
            width: None,
        };
        assert_eq!(
            details(&output, &status, 3),
            "  Version  2025-05-27T18-49-52Z\n  Uptime   29 seconds\n  Latency  3ms\n  \
             OS       linux\n  CPUs     2 amd64\n  Memory  \n  · Heap   2.6MB\n  · Stack  655.4KB\n"
        );
    }

    #[test]
    fn routes_without_a_timeout_are_shown_as_unlimited() {
        let route = ApiRoute {
            method: "GET".to_owned(),
            path: "/v1/log/audit".to_owned(),
            ..ApiRoute::default()
        };
        let output = Output {
            terminal: false,
            palette: ColorSupport::None,
            width: None,
        };
        assert_eq!(
            api_table(&output, std::slice::from_ref(&route)),
            "\n  Method  API                          Timeout\n  \
             GET     /v1/log/audit                Inf\n"
        );
        assert_eq!(
            json(&RouteJson::of(&route), /* indent */ false).expect("JSON"),
            "{\"method\":\"GET\",\"path\":\"/v1/log/audit\"}"
        );
    }
}
