//! Handler of `/v1/reload`, which makes this server read its configuration files again, as SIGHUP
//! does.

use std::collections::BTreeMap;

use keswick_access::authz::replaced_rights;
use keswick_base::effects::record_partial_change;
use keswick_keys::on_blocking_pool;
use keswick_raft::ClusterView;
use keswick_wire::go_json::to_go_json;
use keswick_wire::reload::{ReloadReport, ReloadResult};

use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::reply::Reply;
use crate::reloader::ReloadCaller;
use crate::request::audited::run_audited_with;
use crate::request::routed_request::RoutedRequest;

/// Reloads the configuration. Succeeds only if all settings are in effect, so that a client which
/// checks only the HTTP status notices a failure.
pub(crate) async fn reload(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let server = api.clone();
    let caller = ReloadCaller {
        identity: request.common.identity().clone(),
        certificates: (request.certificates)(),
    };
    let work = async move {
        let mut report = identify_server(&server, server.reloader.reload(caller).await?);

        // A node whose startup is blocked doesn't know the policies of its cluster.
        if server.policies.is_some() {
            let policies = server.authorizer.policies();
            let missing = policies.missing_login_policies();
            report.warnings.extend(missing.map(|policy| {
                format!("this node does not have {policy}, so that role has no access")
            }));

            let replaced = on_blocking_pool(move || replaced_rights(&policies)).await;
            report.warnings.extend(replaced.unwrap_or_default());
        }

        if report.result == ReloadResult::Partial {
            record_partial_change();
        }
        match report.result {
            ReloadResult::Applied => Ok(report),
            ReloadResult::Partial | ReloadResult::Failed => {
                Err(ApiError::NotReloaded(Box::new(report)))
            }
        }
    };

    let message = |_: &ReloadReport| "configuration reloaded".to_owned();
    let report = run_audited_with(api, request, message, work).await?;
    Ok(Reply::json(to_go_json(&report)))
}

/// Adds the names of this server and of the members to `report`. A client behind a load balancer
/// needs them to know which members it has not reached.
fn identify_server(api: &Api, mut report: ReloadReport) -> ReloadReport {
    let config = api.config.load();
    report.host.clone_from(&config.host);
    report.node.clone_from(&config.node);
    report.settings.clone_from(&config.shared);

    if let Some(cluster) = &api.cluster {
        let (_, view) = cluster.own_view();
        (report.node_id, report.members) = node_and_members(&view);
        if !view.is_member() {
            let warning = "this node is not a member of a cluster, so it may not know which other \
                           nodes need a reload";
            report.warnings.push(warning.to_owned());
        }
    }

    report
}

/// Returns the ID of this node, and the names of the members by their IDs.
pub(super) fn node_and_members(view: &ClusterView) -> (String, BTreeMap<String, String>) {
    let hex = |id: u64| format!("{id:016x}");
    (
        hex(view.node_id),
        view.members
            .iter()
            .map(|member_view| (hex(member_view.id), member_view.member.name.clone()))
            .collect(),
    )
}
