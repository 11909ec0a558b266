//! Handler of `/v1/diagnose`, which reports facts about this server and the other members of its
//! cluster.
//!
//! The handler needs no quorum, keystore or disk, because it is needed most when those fail.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use keswick_base::clock::Timestamp;
use keswick_base::memory;
use keswick_base::os::system;
use keswick_base::phase::Phase;
use keswick_base::text::printable::truncate;
use keswick_base::version::VERSION;
use keswick_cluster::ClusterAdmin;
use keswick_keys::on_blocking_pool;
use keswick_resolver::Resolver;
use keswick_telemetry::metrics::Format;
use keswick_wire::diagnosis::{
    AuditFacts, BundleFiles, MemberFacts, NodeReport, ReportScope, Survey, Usage,
};
use keswick_wire::go_json::to_go_json;

use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::reply::Reply;
use crate::phase;
use crate::request::key_problems;
use crate::resources::ResourceFacts;
use crate::store_view::{
    cache_status, config_facts, keystore_status, metric_values, resource_facts,
};

/// How long the other members may take to send their facts.
const FACTS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the other members may take to send their files of a support bundle.
const BUNDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of the settings and of the metrics in a bundle, so that a report fits into one
/// message between nodes.
const FILE_BYTES_MAX: usize = 512 << 10;

/// Maximum number of problems with logins in a report.
const LOGIN_PROBLEMS_MAX: usize = 20;

/// Responds with the reports of this server and of the members that it reaches.
pub(crate) async fn survey(api: &Api, scope: ReportScope) -> Result<Reply, ApiError> {
    let timeout = match scope {
        ReportScope::Clock | ReportScope::Facts => FACTS_TIMEOUT,
        ReportScope::Bundle => BUNDLE_TIMEOUT,
    };

    let members = async {
        match &api.cluster {
            Some(cluster) => cluster.collect_reports(scope, timeout).await,
            None => Vec::new(),
        }
    };

    let refresh_keystore_status = async {
        if has_external_keystore(api) {
            // Ignore the result: the gateway records it, and the report has the last known status
            // after a timeout.
            let _ = tokio::time::timeout(FACTS_TIMEOUT, api.gateway.probe_now()).await;
        }
    };

    let check_central_servers = async {
        if let Some(central) = api.gateway.central() {
            // Ignore a timeout: the report then has the last known state of the silent servers.
            let _ = tokio::time::timeout(FACTS_TIMEOUT, central.check_servers()).await;
        }
    };

    let check_files = async {
        if let Some(health) = &api.config_health {
            // Ignore a timeout: the report then has the result of the last check.
            let _ = tokio::time::timeout(FACTS_TIMEOUT, async {
                tokio::join!(health.refresh(), api.resources.refresh())
            })
            .await;
        }
    };

    let probe_issuers = async {
        // Ignore a timeout: the report then has the last known state of the issuers.
        let _ = tokio::time::timeout(FACTS_TIMEOUT, api.routes.load_full().logins.probe()).await;
    };

    // Ignore a timeout: the keystore or the cluster has failed, and the report says that.
    let check_clients_key =
        tokio::time::timeout(FACTS_TIMEOUT, key_problems::explain_clients_key(api));

    let check_refused_keys = tokio::time::timeout(FACTS_TIMEOUT, key_problems::refused_keys(api));

    let (members, clients_key_problem, refused_keys, ..) = tokio::join!(
        members,
        check_clients_key,
        check_refused_keys,
        refresh_keystore_status,
        check_central_servers,
        check_files,
        probe_issuers
    );

    let api = api.clone();
    let write = move || {
        let server = NodeReport {
            clients_key_problem: clients_key_problem.ok().flatten(),
            refused_keys: refused_keys.unwrap_or_default(),
            ..own_report(&api, scope)
        };
        Reply::json(to_go_json(&Survey { server, members }))
    };
    Ok(on_blocking_pool(write).await?)
}

/// Returns the facts about this server. Reads the whole state, except for the scope `Clock`.
pub(crate) fn own_report(api: &Api, scope: ReportScope) -> NodeReport {
    let time = Some(Timestamp::now().seconds);
    let paused_seconds = api.metrics.pauses().recent_total().as_secs();

    if scope == ReportScope::Clock {
        return NodeReport {
            time,
            paused_seconds,
            ..NodeReport::default()
        };
    }

    let config = api.config.load();
    let routes = api.routes.load_full();
    let process = system::process_stats();
    let (mut clients, more_clients) = api.client_problems().summaries(Instant::now());
    key_problems::update_summaries(api, &mut clients);
    let ResourceFacts {
        certificates,
        folders,
        oldest_audit_record,
        needs_early_expiry_notice,
    } = resource_facts(api);

    NodeReport {
        certificates,
        folders,
        name: config.node.clone(),
        host: config.host.clone(),
        version: VERSION.to_owned(),
        time,
        uptime: Duration::from_secs_f64(api.uptime.seconds()).as_secs(),
        not_ready: not_ready_reasons(api),
        entered_key_shares: api.seal_status().map(|sealed| sealed.entered_shares()),
        certificate_expires: api.metrics.certificate_expiry(),
        is_certificate_announced: needs_early_expiry_notice,
        memory: process.map_or_else(Usage::default, |process| Usage {
            used: process.heap_bytes,
            limit: memory::limit(),
        }),
        open_files: process.map_or_else(Usage::default, |process| Usage {
            used: process.open_files,
            limit: system::open_files_limit(),
        }),
        paused_seconds,
        keystore: has_external_keystore(api).then(|| keystore_status(&api.gateway.view())),
        ignores_case: api.gateway.ignores_case(),
        clients_key: routes.clients_key().to_owned(),
        // Only `survey` can wait for this check.
        clients_key_problem: None,
        refused_keys: Vec::new(),
        cache: cache_status(&api.cache),
        audit: api.audit.audit_log().map(|log| AuditFacts {
            oldest_record: oldest_audit_record,
            ..log.facts()
        }),
        settings: config.shared.clone(),
        tls_proxies: config.tls_proxies.clone(),
        config: config_facts(api),
        login_problems: login_problems(api),
        lookup_problems: Resolver::system().warnings(),
        endpoint_problems: api
            .gateway
            .central()
            .map(|central| central.server_problems())
            .unwrap_or_default(),
        clients,
        more_clients,
        restarts: api.restarts.clone(),
        cluster: api.cluster.as_ref().map(|cluster| MemberFacts {
            backup_job: Some(crate::store_view::backup_job(api, cluster)),
            ..cluster.facts(routes.kv_mounts())
        }),
        files: (scope == ReportScope::Bundle).then(|| bundle_files(api)),
    }
}

fn login_problems(api: &Api) -> Vec<String> {
    let mut problems = api
        .routes
        .load()
        .logins
        .issuer_problems()
        .collect::<Vec<_>>();

    // `api.policies` is the handle for the cluster's policies. Only a node that has finished its
    // startup has it, and can tell which policies are missing.
    let knows_cluster_policies = api.policies.is_some();
    if knows_cluster_policies {
        let policies = api.authorizer.policies();
        problems.extend(
            policies
                .missing_login_policies()
                .map(|policy| format!("does not have {policy}")),
        );
    }

    problems.truncate(LOGIN_PROBLEMS_MAX);
    problems
}

fn has_external_keystore(api: &Api) -> bool {
    match &api.cluster {
        Some(cluster) => cluster.uses_external_keystore(),
        // This cluster node has not started its cluster yet, and has no keystore to report.
        None if api.is_clustered() => false,
        // This is a standalone server.
        None => true,
    }
}

/// Returns each phase that keeps this node from being ready, with its details if there are any.
fn not_ready_reasons(api: &Api) -> BTreeMap<String, String> {
    phase::all_obstacles(api)
        .into_iter()
        .map(|phase| {
            let details = match phase {
                Phase::Sealed => api.seal_status().map(|sealed| sealed.to_string()),
                Phase::Upgrading => api.upgrade_wait_reason(),
                Phase::Starting => api
                    .cluster
                    .as_ref()
                    .and_then(ClusterAdmin::bootstrap_wait_reason),
                _ => None,
            };
            (phase.as_str().to_owned(), details.unwrap_or_default())
        })
        .collect()
}

fn bundle_files(api: &Api) -> BundleFiles {
    let metrics = api
        .metrics
        .snapshot(&metric_values(api))
        .render(Format::Text)
        .unwrap_or_else(|error| format!("# {error}\n"));

    BundleFiles {
        settings: truncate(&api.config.load().listing, FILE_BYTES_MAX).to_owned(),
        log: api.error_log.latest_lines(),
        metrics: truncate(&metrics, FILE_BYTES_MAX).to_owned(),
    }
}
