//! Handlers of `/v1/cluster/kv/`, with which the admin manages KV secrets. No handler returns
//! the value of a secret.

use keswick_access::audit::Detail;
use keswick_base::secret_path::SecretPath;
use keswick_cluster::{SecretError, SecretStore};
use keswick_keys::add_removed_id;
use keswick_keystore::command::Deleted;
use keswick_wire::go_json::to_go_json;
use keswick_wire::key::KeyPurgeResponse;
use keswick_wire::kv::{
    DRY_RUN, ListingKind, SecretImportRequest, SecretImportResponse, SecretTargetRequest,
};

use super::lifecycle::{parse_body, parse_deleted_target};
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, parameter};
use crate::message::path;
use crate::message::reply::Reply;
use crate::request::audited::{run_audited, run_audited_with};
use crate::request::routed_request::RoutedRequest;

/// Returns the secrets of the cluster. Fails on a standalone server.
pub(crate) fn secrets(api: &Api) -> Result<&SecretStore, ApiError> {
    let cluster = api.cluster.as_ref().ok_or_else(SecretError::unsupported)?;
    Ok(cluster.secrets())
}

/// Returns the path of the secret for which `request` was authorized.
pub(crate) fn secret_path(request: &RoutedRequest<'_>) -> Result<SecretPath, ApiError> {
    Ok(SecretPath::parse(request.resource())?)
}

pub(crate) async fn list(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let invalid = |name| ApiError::Unusable(format!("invalid query parameter '{name}'").into());
    let text = |name, default| {
        let encoded = parameter(request.head.query, name).unwrap_or(default);
        path::decode(encoded).ok_or_else(|| invalid(name))
    };

    let kind = text("kind", ListingKind::Current.as_str())?;
    let kind = ListingKind::parse(&kind).ok_or_else(|| invalid("kind"))?;
    let prefix = text("prefix", "")?;
    let continue_at = text("continue_at", "")?;

    let mut page = secrets(api)?.list(kind, &prefix, &continue_at).await?;
    page.mounts = api.routes.load().kv_mounts().to_vec();
    Ok(Reply::json(to_go_json(&page)))
}

pub(crate) async fn restore(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let (path, target, subject) = parse_target(request, body)?;
    let secrets = secrets(api)?.clone();

    let work = async move { Ok(secrets.restore(&path, target).await?) };
    run_audited(api, request, subject + " restored", work).await
}

pub(crate) async fn purge(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let (path, target, subject) = parse_target(request, body)?;
    let secrets = secrets(api)?.clone();

    let work = async move { Ok(secrets.purge(&path, target).await?) };
    let pending = run_audited_with(api, request, |_| subject + " purged", work).await?;
    Ok(Reply::json(to_go_json(&KeyPurgeResponse { pending })))
}

pub(crate) async fn import(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let path = secret_path(request)?;
    let body = body.complete()?;
    let secrets = secrets(api)?.clone();

    let is_dry_run = request.head.has_flag(DRY_RUN);
    if is_dry_run {
        let detail = Detail::text("only a comparison");
        request.common.add_detail("unchanged", detail);
    }

    let subject = format!("KV secret '{path}'");
    let message = move |existed: &bool| {
        if *existed || is_dry_run {
            subject + " compared"
        } else {
            subject + " imported"
        }
    };
    let work = async move {
        let versions = SecretImportRequest::parse(&body).ok_or(ApiError::InvalidBody)?;
        Ok(secrets.import(&path, &versions, is_dry_run).await?)
    };

    let existed = run_audited_with(api, request, message, work).await?;
    Ok(Reply::json(to_go_json(&SecretImportResponse { existed })))
}

/// Returns what a request restores or purges, and its description for the audit event.
fn parse_target(
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<(SecretPath, Deleted, String), ApiError> {
    let path = secret_path(request)?;
    let body: SecretTargetRequest = parse_body(body)?;
    let target = parse_deleted_target(body.version, body.id.as_deref())?;
    add_removed_id(&request.common, target);

    let subject = match target {
        Deleted::Key(_) => format!("KV secret '{path}'"),
        Deleted::Version(number) => {
            let detail = Detail::Text(number.to_string());
            request.common.add_detail("version", detail);
            format!("version {number} of KV secret '{path}'")
        }
        Deleted::AddedVersion(..) => return Err(ApiError::InvalidBody),
    };
    Ok((path, target, subject))
}
