//! Handler of `/v1/cluster/unseal`, which accepts a root key share from any client.

use keswick_crypto::at_rest::KeyShare;
use keswick_wire::cluster::KeyShareStatus;
use keswick_wire::go_json::to_go_json;

use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::audited::run_audited_with;
use crate::request::routed_request::RoutedRequest;

pub(crate) async fn enter_share(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let collector = api.share_collector.clone().ok_or(ApiError::NotAvailable)?;
    let body = body.complete()?;
    let text = str::from_utf8(&body).map_err(|_| ApiError::InvalidBody)?;
    let share = KeyShare::parse(text).map_err(ApiError::InvalidShare)?;

    let root_key = share.root_key();
    let number = share.number();
    let message = move |_: &_| format!("share {number} of root key {root_key} entered");
    let work = async move { collector.add_share(share).map_err(ApiError::UselessShare) };
    let progress = run_audited_with(api, request, message, work).await?;

    tracing::info!(
        "share {number} of root key {root_key} entered: {} of {}",
        progress.shares,
        progress.required
    );

    Ok(Reply::json(to_go_json(&KeyShareStatus {
        root_key: root_key.to_string(),
        shares: progress.shares as u64,
        required: progress.required as u64,
        repeated: progress.is_repeated,
    })))
}
