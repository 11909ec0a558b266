//! Paths of the KES API, for servers, clients, policies and audit records.
//!
//! A name or a pattern follows each path that ends with a slash.

#![allow(missing_docs, reason = "each constant is named after its path")]

/// Start of all routes for keys.
pub const KEY_PREFIX: &str = "/v1/key/";
/// Start of all routes for the administration of a cluster.
pub const CLUSTER_PREFIX: &str = "/v1/cluster/";

// The server
pub const API: &str = "/v1/api";
pub const DIAGNOSE: &str = "/v1/diagnose";
pub const DIAGNOSE_BUNDLE: &str = "/v1/diagnose/bundle";
pub const LIVE: &str = "/v1/live";
pub const METRICS: &str = "/v1/metrics";
pub const READY: &str = "/v1/ready";
pub const RELOAD: &str = "/v1/reload";
pub const STATUS: &str = "/v1/status";
pub const VERSION: &str = "/version";

// Keys
/// Older servers would ignore a type in a request to [`KEY_CREATE`], and create an encryption key.
pub const KEY_CREATE_SIGNING: &str = "/v1/key/create-signing/";
pub const KEY_CREATE: &str = "/v1/key/create/";
pub const KEY_DECRYPT: &str = "/v1/key/decrypt/";
pub const KEY_DELETE: &str = "/v1/key/delete/";
pub const KEY_DELETED: &str = "/v1/key/deleted/";
pub const KEY_DESCRIBE: &str = "/v1/key/describe/";
pub const KEY_DISABLE: &str = "/v1/key/disable/";
pub const KEY_EDIT: &str = "/v1/key/edit/";
pub const KEY_ENABLE: &str = "/v1/key/enable/";
pub const KEY_ENCRYPT: &str = "/v1/key/encrypt/";
pub const KEY_GENERATE: &str = "/v1/key/generate/";
pub const KEY_HMAC: &str = "/v1/key/hmac/";
pub const KEY_IMPORT: &str = "/v1/key/import/";
pub const KEY_LIST: &str = "/v1/key/list/";
pub const KEY_PURGE: &str = "/v1/key/purge/";
pub const KEY_REMOVE: &str = "/v1/key/remove/";
pub const KEY_RESTORE: &str = "/v1/key/restore/";
pub const KEY_REWRAP: &str = "/v1/key/rewrap/";
pub const KEY_ROTATE: &str = "/v1/key/rotate/";
pub const KEY_SCHEDULE: &str = "/v1/key/schedule/";
pub const KEY_SIGN: &str = "/v1/key/sign/";
pub const KEY_VERIFY: &str = "/v1/key/verify/";

/// The routes that name one key, as policies see them, in alphabetical order.
pub const KEY_ROUTES: [&str; 19] = [
    KEY_CREATE,
    KEY_DECRYPT,
    KEY_DELETE,
    KEY_DESCRIBE,
    KEY_DISABLE,
    KEY_EDIT,
    KEY_ENABLE,
    KEY_ENCRYPT,
    KEY_GENERATE,
    KEY_HMAC,
    KEY_IMPORT,
    KEY_PURGE,
    KEY_REMOVE,
    KEY_RESTORE,
    KEY_REWRAP,
    KEY_ROTATE,
    KEY_SCHEDULE,
    KEY_SIGN,
    KEY_VERIFY,
];

// Policies
pub const POLICY_ASSIGN: &str = "/v1/policy/assign/";
pub const POLICY_DELETE: &str = "/v1/policy/delete/";
pub const POLICY_DESCRIBE: &str = "/v1/policy/describe/";
pub const POLICY_LIST: &str = "/v1/policy/list/";
pub const POLICY_READ: &str = "/v1/policy/read/";
pub const POLICY_WRITE: &str = "/v1/policy/write/";

// Identities
pub const IDENTITY_AWS_SECRETS: &str = "/v1/identity/aws-secrets";
pub const IDENTITY_DELETE: &str = "/v1/identity/delete/";
pub const IDENTITY_DESCRIBE: &str = "/v1/identity/describe/";
pub const IDENTITY_LIST: &str = "/v1/identity/list/";
pub const IDENTITY_SELF_DESCRIBE: &str = "/v1/identity/self/describe";

// Logs
pub const LOG_AUDIT: &str = "/v1/log/audit";
pub const LOG_ERROR: &str = "/v1/log/error";
pub const LOG_LEVEL: &str = "/v1/log/level";
pub const LOG_SEARCH: &str = "/v1/log/search";

// The cluster
pub const CLUSTER_ADMIN_ADD: &str = "/v1/cluster/admin/add/";
/// The query has `member` and `name`.
pub const CLUSTER_BACKUP_FETCH: &str = "/v1/cluster/backup/fetch";
/// The query may have `newer_than` and `holds`.
pub const CLUSTER_BACKUP_LIST: &str = "/v1/cluster/backup/list";
pub const CLUSTER_BOOTSTRAP: &str = "/v1/cluster/bootstrap";
pub const CLUSTER_DEMOTE: &str = "/v1/cluster/demote/";
pub const CLUSTER_END_TAKEOVER: &str = "/v1/cluster/end-takeover";
pub const CLUSTER_ERASE: &str = "/v1/cluster/erase";
pub const CLUSTER_ESSENTIAL_KEY_ADD: &str = "/v1/cluster/essential-key/add/";
pub const CLUSTER_ESSENTIAL_KEY_REMOVE: &str = "/v1/cluster/essential-key/remove/";
pub const CLUSTER_JOIN: &str = "/v1/cluster/join";
pub const CLUSTER_KV_IMPORT: &str = "/v1/cluster/kv/import/";
/// The query has `kind`, `prefix` and `continue_at`.
pub const CLUSTER_KV_LIST: &str = "/v1/cluster/kv/list";
pub const CLUSTER_KV_PURGE: &str = "/v1/cluster/kv/purge/";
pub const CLUSTER_KV_RESTORE: &str = "/v1/cluster/kv/restore/";
pub const CLUSTER_LEAVE: &str = "/v1/cluster/leave";
pub const CLUSTER_MERGE_BEGIN: &str = "/v1/cluster/merge/begin";
pub const CLUSTER_MERGE_COMMIT: &str = "/v1/cluster/merge/commit/";
pub const CLUSTER_MERGE_COMPARE: &str = "/v1/cluster/merge/compare/";
pub const CLUSTER_MIGRATE: &str = "/v1/cluster/migrate/";
pub const CLUSTER_PROMOTE: &str = "/v1/cluster/promote/";
pub const CLUSTER_REMOVE: &str = "/v1/cluster/remove/";
pub const CLUSTER_REPLACE: &str = "/v1/cluster/replace/";
pub const CLUSTER_RESTORE_BEGIN: &str = "/v1/cluster/restore/begin";
pub const CLUSTER_RESTORE_COMMIT: &str = "/v1/cluster/restore/commit/";
pub const CLUSTER_RESTORE_DATA: &str = "/v1/cluster/restore/data/";
pub const CLUSTER_ROOT_KEY_ROTATE: &str = "/v1/cluster/root-key/rotate";
pub const CLUSTER_SNAPSHOT: &str = "/v1/cluster/snapshot";
pub const CLUSTER_SNAPSHOT_ALONE: &str = "/v1/cluster/snapshot/alone";
pub const CLUSTER_SNAPSHOT_INSPECT: &str = "/v1/cluster/snapshot/inspect";
pub const CLUSTER_STATUS: &str = "/v1/cluster/status";
pub const CLUSTER_TRANSFER_LEADERSHIP: &str = "/v1/cluster/transfer-leadership/";
pub const CLUSTER_UNSEAL: &str = "/v1/cluster/unseal";
pub const CLUSTER_UPGRADE: &str = "/v1/cluster/upgrade";
