//! Builds the OpenAPI description from the route table, the types of `keswick_wire` and `proto/openapi/source.toml`.

use std::collections::BTreeMap;

use keswick_access::Access;
use keswick_api::{Route, kes_routes};
use keswick_wire::{
    audit_search, aws_secrets, backup, cluster, diagnosis, identity, key, kv, log, log_level,
    migration, policy, reload, signing, status,
};
use schemars::Schema;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::in_checkout;

/// Start of a reference to a schema.
pub(super) const SCHEMAS: &str = "#/components/schemas/";

/// Media type of the log streams. Their schema describes one line.
pub(super) const JSON_LINES: &str = "application/x-ndjson";

/// Descriptions by HTTP status.
type Statuses = BTreeMap<String, String>;

/// Contents of `source.toml`, whose comments explain the fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Source {
    introduction: String,
    statuses: Statuses,
    other_statuses: Statuses,
    parameters: BTreeMap<String, String>,
    schemas: Map<String, Value>,
    group: Vec<Group>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    name: String,
    description: String,
    #[serde(default)]
    errors: Statuses,
    route: Vec<RouteText>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RouteText {
    id: String,
    path: String,
    summary: String,
    description: Option<String>,
    flag: Option<(String, String)>,
    /// Descriptions of the query parameters that are texts.
    #[serde(default)]
    query: BTreeMap<String, String>,
    request: Option<String>,
    #[serde(default)]
    is_request_optional: bool,
    response: Option<String>,
    #[serde(default)]
    errors: Statuses,
    has_group_errors: Option<bool>,
    error_with_response: Option<String>,
}

/// Returns the description. Panics unless `source.toml` has exactly the routes of the route table.
pub(super) fn describe() -> Value {
    let source = std::fs::read_to_string(in_checkout("proto/openapi/source.toml"));
    let source: Source = toml::from_str(&source.expect("the source")).expect("a valid source");

    let mut undescribed = kes_routes().iter().collect::<Vec<_>>();
    let (mut paths, mut tags) = (Map::new(), Vec::new());
    for group in &source.group {
        for text in &group.route {
            let prefix = text.path.split('{').next().unwrap_or_default();
            let index = undescribed
                .iter()
                .position(|route| route.path == prefix)
                .unwrap_or_else(|| panic!("{prefix} is no route, or is repeated"));
            let route = undescribed.remove(index);
            let mut operation = operation(&source, group, text, route);
            operation["x-order"] = paths.len().into();
            let method = route.method.to_lowercase();
            paths.insert(text.path.clone(), json!({ method: operation }));
        }
        tags.push(json!({"name": group.name, "description": group.description}));
    }

    let undescribed = undescribed
        .iter()
        .map(|route| route.path)
        .collect::<Vec<_>>();
    assert!(
        undescribed.is_empty(),
        "add these routes to proto/openapi/source.toml: {undescribed:?}"
    );

    let mut responses = source
        .statuses
        .iter()
        .chain(&source.other_statuses)
        .map(|(code, text)| (code.clone(), error(text)))
        .collect::<Map<_, _>>();
    responses["503"]["headers"] = json!({"Retry-After": {"schema": {"type": "integer"}}});
    responses.insert("Other".to_owned(), error("Another error."));

    let mut schemas = derived_schemas();
    for (name, mut schema) in source.schemas {
        schema["type"] = "object".into();
        assert!(schemas.insert(name, schema).is_none(), "a repeated name");
    }

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Keswick KES API",
            "version": "1",
            "description": source.introduction,
            "license": {"name": "Apache 2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "https://127.0.0.1:7373"}],
        "security": [{"clientCertificate": []}],
        "tags": tags,
        "paths": paths,
        "components": {
            "securitySchemes": {"clientCertificate": {"type": "mutualTLS"}},
            "responses": responses,
            "schemas": schemas,
        },
    })
}

fn operation(source: &Source, group: &Group, text: &RouteText, route: &Route) -> Value {
    let shared = |name: &str| json!({"$ref": format!("#/components/responses/{name}")});
    let mut responses = json!({"200": {"description": "Success."}, "default": shared("Other")});
    for code in source.statuses.keys() {
        responses[code] = shared(code);
    }

    let of_group = group
        .errors
        .iter()
        .filter(|_| text.has_group_errors.unwrap_or(true));
    for (code, cause) in of_group.chain(&text.errors) {
        responses[code] = error(cause);
        if let Some(usual) = source.statuses.get(code) {
            responses[code]["description"] = format!("{cause} Or: {usual}").into();
        }
        responses[code]["x-cause"] = cause.as_str().into();
    }

    if let Some(body) = &text.response {
        responses["200"]["content"] = content(body);
        if let Some(code) = &text.error_with_response {
            responses[code]["content"] = content(body);
        }
    }

    let mut operation = json!({
            "operationId": text.id,
            "summary": text.summary,
            "tags": [group.name],
            "responses": responses,
            "x-access": match route.access {
                Access::Public | Access::Identified => "any",
                Access::Authorized => "policy",
                Access::Admin => "admin",
    Access::ConfiguredAdmin => "configured-admin",
            },
            "x-cluster-only": route.clustered,
            "x-may-skip-auth": route.may_skip_auth,
            "x-max-body-bytes": route.body_bytes_max,
            "x-timeout-seconds": route.timeout.as_secs(),
        });
    if route.access == Access::Authorized {
        operation["x-policy-path"] = text.path.replacen(route.path, route.policy_path, 1).into();
    }
    if let Some(description) = &text.description {
        operation["description"] = description.as_str().into();
    }

    assert_eq!(
        text.request.is_some(),
        route.body_bytes_max > 0,
        "{}",
        text.id
    );
    if let Some(body) = &text.request {
        let required = !text.is_request_optional;
        operation["requestBody"] = json!({"required": required, "content": content(body)});
    }

    let in_path = text.path.split(['{', '}']).skip(1).step_by(2).map(|name| {
        let (schema, description) = (json!({"type": "string"}), &source.parameters[name]);
        json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema})
    });
    let flag = text
        .flag
        .iter()
        .map(|(name, description)| (name, description, "boolean"));
    let texts = text
        .query
        .iter()
        .map(|(name, description)| (name, description, "string"));
    let in_query = flag.chain(texts).map(|(name, description, kind)| {
        json!({"name": name, "in": "query", "description": description, "schema": {"type": kind}})
    });
    let parameters = in_path.chain(in_query).collect::<Vec<_>>();
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }
    operation
}

fn error(description: &str) -> Value {
    json!({"description": description, "content": content("Error")})
}

/// Expands a `request` or `response` of `source.toml` to its media type and schema.
fn content(body: &str) -> Value {
    let named = json!({"$ref": format!("{SCHEMAS}{}", body.trim_matches(['[', ']', '.']))});
    let (media_type, schema) = match body {
        "text/plain" => (body, json!({"type": "string"})),
        "application/octet-stream" => (body, json!({"type": "string", "format": "binary"})),
        _ if body.ends_with("...") => (JSON_LINES, named),
        _ if body.starts_with('[') => {
            ("application/json", json!({"type": "array", "items": named}))
        }
        _ => ("application/json", named),
    };
    json!({ media_type: {"schema": schema} })
}

/// Returns the schemas of the bodies that have serde types, and of the types in their fields.
fn derived_schemas() -> Map<String, Value> {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .with_transform(RecursiveTransform(simplify));

    macro_rules! schemas {
        ($settings:expr; $($body:ty),* $(,)?) => {{
            let mut generator = $settings.into_generator();
            $(generator.subschema_for::<$body>();)*
            generator.take_definitions(true)
        }};
    }

    let mut requests = schemas!(settings.clone().for_deserialize();
        aws_secrets::AwsSecretsRequest, cluster::JoinRequest, cluster::MemberChangeRequest,
        key::KeyEditRequest, key::KeyVersionChangeRequest, key::RestoreOrPurgeRequest,
        key::RotationScheduleRequest, log_level::ModuleLevelOverride, audit_search::AuditQuery,
        kv::SecretImportRequest<'_>, kv::SecretTargetRequest,
        signing::CreateSigningKeyRequest, signing::SignatureRequest,
    );
    requests.extend(schemas!(settings.for_serialize();
        aws_secrets::AwsSecretsResponse, backup::BackupListing, cluster::ClusterStatus, cluster::KeyShareStatus,
        cluster::MergeSummary, cluster::RestoreBeginResponse, cluster::RestoreSummary,
        cluster::RotationSummary, cluster::SnapshotSummary, cluster::UpgradeSummary, cluster::ErasureSummary,
        diagnosis::Survey, identity::IdentityDescription, identity::IdentityList,
        identity::SelfDescription, key::DeletedKeyList, key::KeyDescription, key::KeyList,
        key::KeyPurgeResponse, key::KeyRotationResponse, log::AuditEvent, log::ErrorEvent,
        log_level::LogLevels, policy::PolicyDescription, policy::PolicyList, policy::PolicyResponse,
        reload::ReloadReport, status::ApiRoute, status::StatusResponse, status::VersionResponse,
        kv::SecretImportResponse, kv::SecretList, migration::MigrationReport,
        audit_search::SearchPart, signing::SignResponse, signing::VerifyResponse,
    ));
    requests
}

/// Removes what is specific to Rust from a derived schema, so that generators of clients understand it.
fn simplify(schema: &mut Schema) {
    schema.remove("default");
    if schema.remove("format").is_some() {
        schema.insert("format".to_owned(), "int64".into());
    }
    if let Some(Value::Array(variants)) = schema.remove("oneOf") {
        let names = variants.iter().map(|variant| variant["const"].clone());
        let meanings = variants
            .iter()
            .map(|variant| plain_text(&variant["description"]));
        schema.insert("type".to_owned(), "string".into());
        schema.insert("enum".to_owned(), names.collect());
        schema.insert("x-enum-descriptions".to_owned(), meanings.collect());
    }
    if let Some(description) = schema.get_mut("description") {
        *description = plain_text(description).into();
    }
}

/// Converts a doc comment to one line of Markdown, without links to Rust items.
fn plain_text(comment: &Value) -> String {
    let line = comment
        .as_str()
        .expect("a comment")
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    line.replace("[`", "`")
        .replace("`]", "`")
        .replace("`None`", "`null`")
        .replace("::", ".")
}

/// Returns the path, the method and the description of each operation, in the order of `source.toml`.
pub(super) fn operations(description: &Value) -> Vec<(&str, String, &Value)> {
    let mut all = Vec::new();
    for (path, methods) in entries(&description["paths"]) {
        all.extend(
            entries(methods).map(|(method, operation)| (path, method.to_uppercase(), operation)),
        );
    }
    all.sort_by_key(|(_, _, operation)| operation["x-order"].as_u64());
    all
}

/// Returns the members of a JSON object, or nothing for any other value.
pub(super) fn entries(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.as_str(), value))
}

/// Returns what `value` refers to with `$ref`, or `value` itself if it is not a reference.
pub(super) fn resolve<'a>(description: &'a Value, value: &'a Value) -> &'a Value {
    match value["$ref"].as_str() {
        Some(target) => description.pointer(&target[1..]).expect(target),
        None => value,
    }
}
