//! The KES API: finds the route of a request and calls its handler.
//!
//! Hot path: for a cached key everything here completes without waiting.

use std::borrow::Cow;

use keswick_access::Access;
use keswick_base::name::has_dots;
use keswick_telemetry::metrics::Rejection;
use keswick_wire::aws_secrets::OWN_SECRET_QUERY;
use keswick_wire::diagnosis::ReportScope;
use keswick_wire::transit::{
    COMPARE_BACKUP_QUERY, COMPARE_SIGNING_BACKUP_QUERY, IMPORT_BACKUP_QUERY, TransitQuery,
};

use crate::context::Api;
use crate::handlers::{
    audit_search, aws_secrets, backup, cluster, dotted_names, identity, key, lifecycle, log,
    log_level, policy, reload, secrets, signing, snapshot, status, unseal, vault_keys,
};
use crate::message::error::ApiError;
use crate::message::error_reply::{
    error_reply, malformed_target, no_target, redirect, route_not_found,
};
use crate::message::incoming::{Body, BodyReceiver, Client, RequestHead};
use crate::message::reply::Reply;
use crate::request::dispatch::{FrontEndOperation, dispatch, refuse};
use crate::request::routed_request::RoutedRequest;
use crate::route::{Operation, ROUTES, Route, RouteMatch, find, kes_routes};
use crate::route_list::{FrontEnd, ListedRoute};
use crate::{cluster_id, diagnosis};

/// Maximum length of a request path.
const PATH_BYTES_MAX: usize = 32 << 10;

/// Maximum length of an HTTP method. Error responses echo the method.
const METHOD_BYTES_MAX: usize = 64;

/// Responds to a request of the KES API.
pub(crate) async fn respond(
    api: &Api,
    head: &RequestHead<'_>,
    client: &Client<'_>,
    body: &mut impl BodyReceiver,
) -> Reply {
    // If no route matches and the client is unidentified too, report the unidentified client.
    let (index, path) = match (find_route(api, head), client.peer_error) {
        (Ok(found), _) => found,
        (Err(reply), None) => return reply,
        (Err(_), Some(error)) => {
            api.metrics.count_rejection(Rejection::Identity);
            return error_reply(error);
        }
    };

    if !client.port.kes && !is_served_on_every_port(ROUTES[index].operation) {
        api.metrics.count_rejection(Rejection::Route);
        return error_reply(&ApiError::WrongPort);
    }

    // A route is open if it is always public, or if the configuration turns its authentication
    // off. On such a route, an unidentified client continues anonymously.
    let is_anonymous = client.peer_error.is_some() && api.routes.load().settings(index).is_open();
    let (peer, peer_error) = if is_anonymous {
        (client.peer_or_anonymous(), None)
    } else {
        (Cow::Borrowed(client.peer), client.peer_error)
    };
    let mut request = RoutedRequest::new(api, head, &peer, index, path);
    request.certificates = client.certificates;

    let operation = request.route.operation;
    let expected = request.route.method;
    let is_method_allowed = head.method == expected
        || match head.method {
            "POST" => expected == "PUT",
            "HEAD" => is_health_check(operation),
            _ => false,
        };

    if let Some(error) = peer_error {
        // The request never reaches authorization, which would give it an audit record, so arrange
        // for the record here. Wrong methods and public routes are never recorded.
        let needs_audit_record = is_method_allowed && request.settings.access != Access::Public;
        if needs_audit_record {
            api.guard().mark_unidentified(&mut request.common);
        }
        return refuse(api, operation, &request, error);
    }

    if !is_method_allowed {
        let received = head.method.to_owned();
        return refuse(
            api,
            operation,
            &request,
            &ApiError::MethodNotAllowed { received, expected },
        );
    }

    dispatch(api, operation, &mut request, body).await
}

/// Describes all routes of the KES API.
pub(crate) fn listed_routes() -> impl Iterator<Item = ListedRoute> {
    kes_routes().iter().map(|route| ListedRoute {
        front_end: FrontEnd::Kes,
        method: route.method,
        target: if route.path.ends_with('/') {
            format!("{}NAME", route.path)
        } else {
            route.path.to_owned()
        },
        policy_path: route.policy_path,
        access: route.access,
    })
}

/// Returns whether the ports of the other APIs serve `operation` too, for load balancers and
/// monitoring.
fn is_served_on_every_port(operation: Operation) -> bool {
    is_health_check(operation) || operation == Operation::Metrics
}

/// Returns whether load balancers use `operation` to check a port.
fn is_health_check(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::Version | Operation::Live | Operation::Ready | Operation::Status
    )
}

/// Returns whether the path or the method of a request is longer than any API accepts.
pub(crate) fn is_oversized(head: &RequestHead<'_>) -> bool {
    head.path.len() > PATH_BYTES_MAX || head.method.len() > METHOD_BYTES_MAX
}

/// Returns the route's index and the path that policies see. If no route matches, returns the
/// redirect or error response.
fn find_route<'a>(api: &Api, head: &RequestHead<'a>) -> Result<(usize, Cow<'a, str>), Reply> {
    let reject = |reply: Reply| {
        api.metrics.count_rejection(Rejection::Route);
        reply
    };

    if is_oversized(head) {
        return Err(reject(malformed_target()));
    }
    if head.path == "*" {
        return Err(reject(no_target()));
    }
    if !head.path.starts_with('/') {
        return Err(reject(malformed_target()));
    }

    match find(head.path, api.is_clustered()) {
        RouteMatch::Route { index, mut path } => {
            let route = &ROUTES[index];
            // Policies treat this like the creation of any other key.
            if route.operation == Operation::CreateSigningKey {
                path = path.replacen(route.path, route.policy_path, 1).into();
            }
            Ok((index, path))
        }
        RouteMatch::NotFound => Err(reject(route_not_found())),
        RouteMatch::Malformed => Err(reject(malformed_target())),
        RouteMatch::Redirect(mut location) => {
            if let Some(query) = head.query.filter(|query| query.len() <= PATH_BYTES_MAX) {
                location.push('?');
                location.push_str(query);
            }
            Err(redirect(head.method, location))
        }
    }
}

/// Rejects a key name with dots, unless a key of that name exists.
async fn check_dotted_name(
    api: &Api,
    request: &RoutedRequest<'_>,
    operation: keswick_keys::Operation,
) -> Result<(), ApiError> {
    let is_creation = operation == keswick_keys::Operation::Create;
    match dotted_names::check(api, request, operation).await {
        // Return `CreateDenied`, so that a MinIO that creates its key at startup exits. After the
        // usual denial, it would start without a usable key. This error occurs on a sidecar, which
        // forwards the lookup to a cluster with its client's rights: a client that may not even
        // look the key up can't use it either.
        Err(error) if is_creation && error.is_forwarded_denial() => Err(ApiError::CreateDenied),
        result => result.map_err(ApiError::from),
    }
}

impl FrontEndOperation for Operation {
    fn body_bytes_max(self, route: &Route) -> usize {
        route.body_bytes_max
    }

    fn is_served_while_sealed(self) -> bool {
        self.is_status_only()
            || matches!(
                self,
                Self::Version
                    | Self::Live
                    | Self::ListRoutes
                    | Self::LogLevel
                    | Self::Reload
                    | Self::Unseal
            )
    }

    fn is_served_while_upgrading(self) -> bool {
        self.is_served_while_sealed()
            || matches!(
                self,
                Self::SaveSnapshot
                    | Self::SaveSnapshotAlone
                    | Self::InspectSnapshot
                    | Self::CompareMerge
                    | Self::BeginMerge
                    | Self::RestoreData
                    | Self::ListBackup
                    | Self::FetchBackup
                    | Self::JoinCluster
                    | Self::RemoveMember
                    | Self::LeaveCluster
                    | Self::RaiseLevel
            )
    }

    fn error_reply(self, error: &ApiError) -> Reply {
        error_reply(error)
    }

    async fn serve(
        self,
        api: &Api,
        request: &RoutedRequest<'_>,
        body: Body,
    ) -> Result<Reply, ApiError> {
        cluster_id::check(api, request.head)?;

        if let Self::Key(operation) = self
            && has_dots(request.resource())
        {
            Box::pin(check_dotted_name(api, request, operation)).await?;
        }

        // Another server or the command line can send a request of the Vault transit API through
        // this API. The query then has the fields that a KES request lacks.
        if let (Self::Key(operation), Some(query)) =
            (self, request.head.query.and_then(TransitQuery::parse))
        {
            return Box::pin(vault_keys::use_key(api, request, operation, query, body)).await;
        }

        // The futures of the frequent operations are small, so they are not boxed.
        match self {
            Self::Key(operation) => match operation {
                keswick_keys::Operation::Decrypt => key::decrypt(api, request, body).await,
                keswick_keys::Operation::Generate => key::generate(api, request, body).await,
                keswick_keys::Operation::Encrypt => key::encrypt(api, request, body).await,
                keswick_keys::Operation::Hmac => key::hmac(api, request, body).await,
                keswick_keys::Operation::Describe => Box::pin(key::describe(api, request)).await,
                keswick_keys::Operation::Create => Box::pin(key::create(api, request)).await,
                keswick_keys::Operation::Import => match request.head.query {
                    Some(IMPORT_BACKUP_QUERY) => {
                        Box::pin(vault_keys::import(api, request, body)).await
                    }
                    Some(COMPARE_BACKUP_QUERY | COMPARE_SIGNING_BACKUP_QUERY) => {
                        Box::pin(vault_keys::compare(api, request, body)).await
                    }
                    _ => Box::pin(key::import(api, request, body)).await,
                },
                keswick_keys::Operation::List => Box::pin(key::list(api, request)).await,
                keswick_keys::Operation::Delete => Box::pin(key::delete(api, request)).await,
                keswick_keys::Operation::Rotate => Box::pin(key::rotate(api, request)).await,
                keswick_keys::Operation::Rewrap => Box::pin(key::rewrap(api, request, body)).await,
                keswick_keys::Operation::Sign => Box::pin(signing::sign(api, request, body)).await,
                keswick_keys::Operation::Verify => {
                    Box::pin(signing::verify(api, request, body)).await
                }
                operation => {
                    Box::pin(lifecycle::handle_operation(api, request, operation, body)).await
                }
            },
            Self::CreateSigningKey => Box::pin(signing::create(api, request, body)).await,
            Self::Version => Ok(status::version()),
            Self::Live => Ok(status::live(api)),
            Self::Ready => {
                let reply = Box::pin(status::ready(api, request)).await?;
                Ok(cluster_id::report(api, request.head, reply))
            }
            Self::Status => {
                let reply = Box::pin(status::status(api, request)).await?;
                Ok(cluster_id::report(api, request.head, reply))
            }
            Self::Metrics => Box::pin(status::metrics(api, request)).await,
            Self::Diagnose => Box::pin(diagnosis::survey(api, ReportScope::Facts)).await,
            Self::SupportBundle => Box::pin(diagnosis::survey(api, ReportScope::Bundle)).await,
            Self::ListRoutes => Ok(status::routes(api)),
            Self::DescribePolicy => Box::pin(policy::describe(api, request)).await,
            Self::ReadPolicy => Box::pin(policy::read(api, request)).await,
            Self::ListPolicies => Box::pin(policy::list(api, request)).await,
            Self::WritePolicy => Box::pin(policy::write(api, request, body)).await,
            Self::AssignPolicy => Box::pin(policy::assign(api, request, body)).await,
            Self::DeletePolicy => Box::pin(policy::delete(api, request)).await,
            Self::DescribeIdentity => Box::pin(identity::describe(api, request)).await,
            Self::ListIdentities => Box::pin(identity::list(api, request)).await,
            Self::DeleteIdentity => Box::pin(identity::delete(api, request)).await,
            Self::DescribeSelf if request.head.has_flag(OWN_SECRET_QUERY) => {
                Box::pin(aws_secrets::own_secret(api, request)).await
            }
            Self::DescribeSelf => Box::pin(identity::describe_self(api, request)).await,
            Self::ChangeAwsSecrets => Box::pin(aws_secrets::change(api, request, body)).await,
            Self::ErrorLog => log::errors(api, request),
            Self::AuditLog => log::audit(api, request),
            Self::LogLevel => log_level::change(api, &request.common, &body),
            Self::SearchAuditLog => Box::pin(audit_search::search_log(api, request, body)).await,
            Self::Reload => Box::pin(reload::reload(api, request)).await,
            Self::ClusterStatus => Box::pin(cluster::status(api)).await,
            Self::JoinCluster => Box::pin(cluster::join(api, request, body)).await,
            Self::PromoteMember => Box::pin(cluster::promote(api, request, &body)).await,
            Self::DemoteMember => Box::pin(cluster::demote(api, request)).await,
            Self::TransferLeadership => Box::pin(cluster::transfer_leadership(api, request)).await,
            Self::EndTakeover => Box::pin(cluster::end_takeover(api, request)).await,
            Self::AddEssentialKey => Box::pin(cluster::add_essential_key(api, request)).await,
            Self::RemoveEssentialKey => {
                Box::pin(cluster::remove_essential_key(api, request, &body)).await
            }
            Self::RemoveMember => Box::pin(cluster::remove(api, request, &body)).await,
            Self::ReplaceMember => Box::pin(cluster::replace(api, request)).await,
            Self::EraseDeletedKeys => Box::pin(cluster::erase(api, request)).await,
            Self::AddAdmin => Box::pin(identity::add_admin(api, request, body)).await,
            Self::LeaveCluster => Box::pin(cluster::leave(api, request, &body)).await,
            Self::SaveSnapshot => Box::pin(snapshot::save(api, request)).await,
            Self::SaveSnapshotAlone => Box::pin(snapshot::save_local(api, request)).await,
            Self::InspectSnapshot => snapshot::inspect(api, &body),
            Self::ListBackup => Box::pin(backup::list(api, request)).await,
            Self::FetchBackup => Box::pin(backup::fetch(api, request)).await,
            Self::BeginRestore => Box::pin(snapshot::begin_restore(api, request)).await,
            Self::RestoreData => Box::pin(snapshot::upload_chunk(api, request, body)).await,
            Self::CommitRestore => Box::pin(snapshot::commit_restore(api, request)).await,
            Self::BeginMerge => Box::pin(snapshot::begin_merge(api, request)).await,
            Self::CompareMerge => Box::pin(snapshot::compare_merge(api, request)).await,
            Self::CommitMerge => Box::pin(snapshot::commit_merge(api, request)).await,
            Self::RotateRootKey => Box::pin(cluster::rotate_root_key(api, request)).await,
            Self::BootstrapCluster => Box::pin(cluster::bootstrap(api, request)).await,
            Self::RaiseLevel => Box::pin(cluster::raise_level(api, request)).await,
            Self::Migrate => Box::pin(cluster::migrate(api, request)).await,
            Self::ListSecrets => Box::pin(secrets::list(api, request)).await,
            Self::RestoreSecret => Box::pin(secrets::restore(api, request, body)).await,
            Self::PurgeSecret => Box::pin(secrets::purge(api, request, body)).await,
            Self::ImportSecret => Box::pin(secrets::import(api, request, body)).await,
            // No path of this API matches these routes.
            Self::Secret(_) => Ok(route_not_found()),
            Self::Unseal => Box::pin(unseal::enter_share(api, request, body)).await,
        }
    }
}
