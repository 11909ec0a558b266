//! Handlers of `/v1/cluster/`. They require a cluster, and most are restricted to admins.

use std::future::Future;
use std::pin::Pin;

use keswick_access::audit::Detail;
use keswick_base::name::{is_valid_key_name, is_valid_name};
use keswick_base::phase::Phase;
use keswick_base::version::VERSION;
use keswick_cluster::{ClusterAdmin, ClusterStatusView, Health, RollBackOptions};
use keswick_keys::KeyError;
use keswick_keys::gateway::StoreCall;
use keswick_keystore::StoreError;
use keswick_keystore::command::PurgePrecondition;
use keswick_raft::{FeatureLevelStatus, LevelWaitReason, MemberView, MembershipError, Role};
use keswick_state_machine::level::supported;
use keswick_state_machine::{KeyLocation, MigrationStep, MinimumRelease};
use keswick_wire::cluster as wire;
use keswick_wire::cluster::{
    ClusterHealth, ClusterStatus, MemberRole, MemberStatus, MigrationStatus, PendingFeatureLevel,
    RootKeyStatus, RotationSummary, UpgradeSummary,
};
use keswick_wire::go_json::to_go_json;
use keswick_wire::migration::MigrationReport;

use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::phase;
use crate::request::audited::run_recorded;
use crate::request::routed_request::RoutedRequest;

pub(crate) async fn status(api: &Api) -> Result<Reply, ApiError> {
    // This node's view has not changed since its disk stopped. Let the client query another node.
    if phase::is_disk_hung(api) {
        return Err(ApiError::NotReady(Phase::DiskHung));
    }

    let cluster = cluster(api)?;
    let overview = cluster.overview().await;
    let status = ClusterStatus {
        backup_job: Some(crate::store_view::backup_job(api, cluster)),
        ..to_wire(&overview)
    };
    Ok(Reply::json(to_go_json(&status)))
}

/// Query parameter that allows rotating back to a previously used root key.
const ALLOW_FORMER_KEY: &str = "allow_former_key";

pub(crate) async fn rotate_root_key(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let cluster = cluster(api)?.clone();
    let allow_former = request.head.has_flag(ALLOW_FORMER_KEY);
    if allow_former {
        request.common.add_detail("forced", Detail::text("true"));
    }

    let work = async move { Ok(cluster.rotate_root_key(allow_former).await?) };
    let rotation = run_recorded(api, request, work).await?;
    tracing::info!(
        epoch = rotation.epoch,
        key_id = %rotation.key_id,
        resealed = rotation.resealed,
        "root key rotated"
    );

    Ok(Reply::json(to_go_json(&RotationSummary {
        epoch: rotation.epoch,
        key_id: rotation.key_id.to_string(),
        resealed: rotation.resealed,
    })))
}

/// Raises the cluster's [feature level](keswick_state_machine::Level).
pub(crate) async fn raise_level(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let cluster = cluster(api)?.clone();
    let work = async move { Ok(cluster.raise_level().await?) };
    let level = run_recorded(api, request, work).await?;
    Ok(Reply::json(to_go_json(&UpgradeSummary {
        level: level.into(),
    })))
}

pub(crate) async fn migrate(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let cluster = cluster(api)?.clone();
    let action = request.resource().to_owned();
    run_recorded(api, request, async move {
        let force = action.starts_with("force-");
        let report = match action.as_str() {
            "into-cluster" | "to-keystore" => {
                cluster.begin_migration(action == "into-cluster").await?;
                MigrationReport::default()
            }
            "cut-over" | "force-cut-over" => cluster.cut_over(force).await?,
            "roll-back" | "force-roll-back" | "write-back" | "force-write-back" => {
                let write_back = action.ends_with("write-back");
                cluster
                    .roll_back(RollBackOptions { write_back, force })
                    .await?
            }
            _ => return Err(ApiError::InvalidBody),
        };

        tracing::info!(action, "key migration request succeeded");
        if report.is_empty() {
            Ok(Reply::empty())
        } else {
            Ok(Reply::json(to_go_json(&report)))
        }
    })
    .await
}

pub(crate) async fn bootstrap(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let log_subject = "a new cluster".to_owned();
    run_membership_change(api, request, "bootstrap", log_subject, |cluster, _| {
        Box::pin(cluster.bootstrap())
    })
    .await
}

pub(crate) async fn join(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let Body::Complete(body) = body else {
        return Err(ApiError::InvalidBody);
    };
    let member = wire::parse_join(&body).map_err(|_| ApiError::InvalidBody)?;
    if !is_valid_name(&member.name) || member.address.is_empty() {
        return Err(ApiError::InvalidBody);
    }

    let name = member.name;
    let address = member.address;
    let role = if member.learner { "learner" } else { "voter" };
    let detail = Detail::Text(format!("{role} {name} at {address}"));
    request.common.add_detail("change", detail);

    run_membership_change(api, request, "add member", name, move |cluster, name| {
        Box::pin(async move { cluster.join(name, &address, !member.learner).await })
    })
    .await
}

pub(crate) async fn promote(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: &Body,
) -> Result<Reply, ApiError> {
    let name = request.resource().to_owned();
    let force = is_forced(request, body)?;
    run_membership_change(
        api,
        request,
        "promote member",
        name,
        move |cluster, name| Box::pin(cluster.promote(name, force)),
    )
    .await
}

/// Puts a node with an empty data directory in the place of a member that has lost its disk.
pub(crate) async fn replace(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let name = request.resource().to_owned();
    run_membership_change(api, request, "replace member", name, |cluster, name| {
        Box::pin(cluster.replace(name))
    })
    .await
}

pub(crate) async fn demote(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let name = request.resource().to_owned();
    run_membership_change(api, request, "demote member", name, |cluster, name| {
        Box::pin(cluster.demote(name))
    })
    .await
}

pub(crate) async fn transfer_leadership(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let name = request.resource().to_owned();
    run_membership_change(
        api,
        request,
        "transfer leadership to",
        name,
        |cluster, name| Box::pin(cluster.transfer_leadership(name)),
    )
    .await
}

/// Ends a [takeover](keswick_state_machine::Sites). The operator thereby declares that no more keys
/// of the lost site will be merged.
pub(crate) async fn end_takeover(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let log_subject = "the takeover".to_owned();
    run_membership_change(api, request, "end", log_subject, |cluster, _| {
        Box::pin(cluster.end_takeover())
    })
    .await
}

/// Makes the members erase deleted and expired keys from their disks.
pub(crate) async fn erase(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let keystore = cluster(api)?.keystore();
    let change = async move {
        let summary = keystore
            .erase_deleted_keys()
            .await
            .map_err(|error| KeyError::store(StoreCall::Change, error))?;
        Ok(Reply::json(to_go_json(&summary)))
    };
    run_recorded(api, request, change).await
}

/// Marks a key as [essential](keswick_state_machine::EssentialMark).
pub(crate) async fn add_essential_key(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let keystore = cluster(api)?.keystore();
    let name = key_name(request)?;
    let change = async move { essential_key_reply(keystore.add_essential_key(&name).await) };
    run_recorded(api, request, change).await
}

/// Makes an essential key an ordinary one, with which nodes encrypt only if they have a quorum.
pub(crate) async fn remove_essential_key(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: &Body,
) -> Result<Reply, ApiError> {
    let keystore = cluster(api)?.keystore();
    let name = key_name(request)?;
    // As before the purge of a key, all members must confirm the change, unless it is forced.
    let confirmation = if is_forced(request, body)? {
        PurgePrecondition::Skipped
    } else {
        PurgePrecondition::Required
    };

    let change = async move {
        essential_key_reply(keystore.remove_essential_key(&name, confirmation).await)
    };
    run_recorded(api, request, change).await
}

fn key_name(request: &RoutedRequest<'_>) -> Result<String, KeyError> {
    let name = request.resource().to_owned();
    if is_valid_key_name(&name) {
        Ok(name)
    } else {
        Err(KeyError::InvalidName(name))
    }
}

fn essential_key_reply(result: Result<(), StoreError>) -> Result<Reply, ApiError> {
    result.map_err(|error| KeyError::store(StoreCall::Change, error))?;
    Ok(Reply::empty())
}

pub(crate) async fn remove(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: &Body,
) -> Result<Reply, ApiError> {
    let name = request.resource().to_owned();
    let force = is_forced(request, body)?;
    run_membership_change(api, request, "remove member", name, move |cluster, name| {
        Box::pin(cluster.remove(name, force))
    })
    .await
}

pub(crate) async fn leave(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: &Body,
) -> Result<Reply, ApiError> {
    let log_subject = "this node".to_owned();
    let force = is_forced(request, body)?;
    run_membership_change(api, request, "remove", log_subject, move |cluster, _| {
        Box::pin(cluster.leave(force))
    })
    .await
}

/// Returns whether `body` asks to skip the checks, and adds that to the audit record.
fn is_forced(request: &RoutedRequest<'_>, body: &Body) -> Result<bool, ApiError> {
    let Body::Complete(body) = body else {
        return Err(ApiError::InvalidBody);
    };
    let change = wire::parse_member_change(body).map_err(|_| ApiError::InvalidBody)?;
    let is_forced = change.force;
    if is_forced {
        request.common.add_detail("forced", Detail::text("true"));
    }
    Ok(is_forced)
}

type Change<'a> = Pin<Box<dyn Future<Output = Result<(), MembershipError>> + Send + 'a>>;

/// Runs a membership change, which continues if the client disconnects.
///
/// The log describes the change as `action` followed by `subject`, such as "add member node2" or
/// "end the takeover". `change` receives `subject`, so that it needs no copy of a member's name.
async fn run_membership_change(
    api: &Api,
    request: &RoutedRequest<'_>,
    action: &'static str,
    subject: String,
    change: impl for<'a> FnOnce(&'a ClusterAdmin, &'a str) -> Change<'a> + Send + 'static,
) -> Result<Reply, ApiError> {
    let cluster = cluster(api)?.clone();
    run_recorded(api, request, async move {
        tracing::info!("received request to {action} {subject}");
        let result = change(&cluster, &subject).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "failed to {action} {subject}");
        }
        Ok(result.map(|()| Reply::empty())?)
    })
    .await
}

/// Returns the cluster handle. The dispatcher already rejects cluster routes on a node without a
/// cluster.
pub(crate) fn cluster(api: &Api) -> Result<&ClusterAdmin, ApiError> {
    api.cluster.as_ref().ok_or_else(|| api.no_cluster_error())
}

fn to_wire(overview: &ClusterStatusView) -> ClusterStatus {
    let view = &overview.view;
    let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);

    // A key whose essential mark was ended is "ending" until all members have confirmed it.
    let mut essential_keys = Vec::new();
    let mut ending_essential_keys = Vec::new();
    for (name, is_withdrawn) in &overview.essential_keys {
        if *is_withdrawn {
            ending_essential_keys.push(name.clone());
        } else {
            essential_keys.push(name.clone());
        }
    }

    ClusterStatus {
        cluster_id: overview
            .cluster_id
            .map(|id| id.to_string())
            .unwrap_or_default(),
        backup_job: None,
        node: overview.node.clone(),
        leader: view
            .leader
            .as_ref()
            .map(|(_, member)| member.name.clone())
            .unwrap_or_default(),
        term: view.term,
        health: match overview.health {
            Health::Healthy => ClusterHealth::Healthy,
            Health::Degraded => ClusterHealth::Degraded,
            Health::DiskFull => ClusterHealth::DiskFull,
            Health::NoQuorum => ClusterHealth::NoQuorum,
            Health::NotAMember => ClusterHealth::NotAMember,
            Health::Restoring => ClusterHealth::Restoring,
        },
        applied: view.applied_index,
        // Report the applied index, because it is the highest index that is known for certain to be
        // committed.
        committed: view.applied_index,
        keys: count(overview.counts.keys),
        policies: count(overview.counts.policies),
        identities: count(overview.counts.identities),
        keys_elsewhere: overview.place != KeyLocation::InCluster,
        migration: migration_status(overview),
        // A claim locks a key name in the external keystore while a change of the key is pending.
        pending: count(overview.counts.claims),
        root_key: overview.root.map_or_else(RootKeyStatus::default, |root| {
            let (epoch, key_id, is_rotating) = root;
            RootKeyStatus {
                epoch,
                key_id: key_id.to_string(),
                rotating: is_rotating,
                problem: overview.root_problem.clone().unwrap_or_default(),
                old_records: overview.old_records.clone(),
            }
        }),
        members: view
            .members
            .iter()
            .map(|member| member_status(overview, member))
            .collect(),
        level: Some(overview.level.level.into()),
        next_level: next_level(&overview.level),
        problem: overview.problem.clone().unwrap_or_default(),
        directory_lost: overview.is_directory_lost,
        essential_keys,
        ending_essential_keys,
        site_lags: overview.site_lags.clone(),
        complete_as_of: overview
            .complete_as_of
            .map(|time| time.to_rfc3339())
            .unwrap_or_default(),
        takeover_excluded: overview.sites.takeover.clone().unwrap_or_default(),
        erasure_in_hours: overview.erasure_in_hours.map(u64::from),
        read_index: overview.read_index,
        former_members: overview.former_members.clone(),
        kv_secrets: Some(count(overview.secrets)).filter(|count| *count > 0),
    }
}

fn next_level(levels: &FeatureLevelStatus) -> PendingFeatureLevel {
    let Some((level, wait_reason)) = &levels.next else {
        return PendingFeatureLevel::default();
    };

    let required = MinimumRelease::of(*level);
    let next = PendingFeatureLevel {
        level: (*level).into(),
        release: required.map_or_else(String::new, |required| required.release),
        ..PendingFeatureLevel::default()
    };

    match wait_reason {
        LevelWaitReason::Members(members) => PendingFeatureLevel {
            members: members.clone(),
            ..next
        },
        LevelWaitReason::Time(left) => PendingFeatureLevel {
            seconds: left.as_secs(),
            ..next
        },
        LevelWaitReason::Operator => PendingFeatureLevel { held: true, ..next },
    }
}

fn migration_status(overview: &ClusterStatusView) -> MigrationStatus {
    let KeyLocation::Migrating(migration) = overview.place else {
        return MigrationStatus::default();
    };

    let copying = overview.copying.clone().unwrap_or_default();
    let destination = if migration.into_cluster {
        "cluster"
    } else {
        "keystore"
    };
    MigrationStatus {
        to: destination.to_owned(),
        step: match migration.step {
            MigrationStep::Starting => "starting",
            MigrationStep::Copying => "copying",
            MigrationStep::Complete => "complete",
            MigrationStep::CuttingOver => "cutting over",
            MigrationStep::RollingBack => "rolling back",
        }
        .to_owned(),
        seen: copying.seen,
        copied: copying.copied,
        conflicts: copying.conflicts,
        problem: copying.problem,
        skipped: copying.skipped,
    }
}

/// Describes one member. The facts about another member come from its `report`, which is missing if
/// it is unreachable.
fn member_status(overview: &ClusterStatusView, member_view: &MemberView) -> MemberStatus {
    let view = &overview.view;
    let is_own = member_view.id == view.node_id;

    let report = overview
        .reachable
        .iter()
        .find(|member| member.id == member_view.id);
    let reachable = is_own || report.is_some();
    let failure = overview
        .unreachable
        .iter()
        .find(|(id, _)| *id == member_view.id);

    let disk_full = if is_own {
        overview.is_disk_full
    } else {
        report.is_some_and(|member| member.is_disk_full)
    };

    let copies = if is_own {
        Some(&overview.other_copies)
    } else {
        report.map(|member| &member.other_copies)
    };

    // Prefer the index that the member reports. Fall back to the index that the leader has
    // replicated to it.
    let applied = if is_own {
        Some(view.applied_index)
    } else {
        report
            .and_then(|member| member.applied)
            .or(member_view.matched)
    };

    let lag = if overview.health == Health::NoQuorum {
        // Without a quorum, this node doesn't know how far the cluster has advanced.
        None
    } else {
        applied.map(|applied| newest_index(overview).saturating_sub(applied))
    };

    MemberStatus {
        name: member_view.member.name.clone(),
        id: format!("{:016x}", member_view.id),
        address: member_view.member.cluster_address.clone(),
        api: member_view.member.api_address.clone(),
        role: member_role(overview, member_view, reachable),
        voter: member_view.is_voter,
        site: overview
            .sites
            .labels
            .get(&member_view.id)
            .cloned()
            .unwrap_or_default(),
        applied,
        lag,
        reachable,
        error: failure.map_or_else(String::new, |(_, reason)| reason.text.clone()),
        cause: failure
            .map_or("", |(_, reason)| reason.cause.as_str())
            .to_owned(),
        disk_full,
        rejects_leader: if is_own {
            overview.rejects_leader
        } else {
            report.is_some_and(|member| member.rejects_leader)
        },
        other_copies: copies.map_or_else(Vec::new, |copies| copies.paths.clone()),
        copies_in_data_directory: copies
            .filter(|copies| !copies.paths.is_empty())
            .and_then(|copies| copies.inside_data_directory()),
        version: if is_own {
            VERSION.to_owned()
        } else {
            report
                .map(|member| member.version.clone())
                .unwrap_or_default()
        },
        level: if is_own {
            Some(supported().into())
        } else {
            report.map(|member| member.level.into())
        },
        phase: if is_own {
            overview.phase.map_or("", Phase::as_str).to_owned()
        } else {
            report
                .map(|member| member.phase.clone())
                .unwrap_or_default()
        },
    }
}

/// Returns the role of a member, as far as this node knows it.
fn member_role(
    overview: &ClusterStatusView,
    member_view: &MemberView,
    is_reachable: bool,
) -> MemberRole {
    let view = &overview.view;
    let is_leader = view
        .leader
        .as_ref()
        .is_some_and(|(id, _)| *id == member_view.id);
    if is_leader {
        return MemberRole::Leader;
    }

    // `view.role` is the Raft role of this node, and says nothing about other members.
    if member_view.id == view.node_id {
        match view.role {
            Role::Follower => return MemberRole::Follower,
            Role::Candidate => return MemberRole::Candidate,
            _ => {}
        }
    }

    if !member_view.is_voter {
        MemberRole::Learner
    } else if is_reachable {
        MemberRole::Follower
    } else {
        MemberRole::Unknown
    }
}

/// Returns the highest log index that this node knows of. A follower's own log may lag, so the
/// applied indexes of reachable members count too.
fn newest_index(overview: &ClusterStatusView) -> u64 {
    overview
        .reachable
        .iter()
        .filter_map(|member| member.applied)
        .fold(overview.view.last_log_index, u64::max)
}
