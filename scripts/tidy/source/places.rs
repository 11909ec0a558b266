//! Lists the files and directories to which each rule for Rust code applies, and the exceptions.

use crate::RIGS;

/// Modules that share a crate with a higher layer. Each imports only from itself and from the listed modules of its crate.
pub(super) const LOWER_LAYERS: &[(&str, &[&str])] = &[
    ("access/audit/", &["audit"]),
    ("access/authz/", &["authz"]),
    ("keys/cache/", &["cache", "gateway"]),
    ("keys/gateway/", &["gateway"]),
];

/// Test files that may sleep, each with the reason.
pub(super) const MAY_SLEEP: &[(&str, &str)] = &[
    (
        "src/test_services/wait.rs",
        "bounded polling and paced load, for all other tests",
    ),
    ("src/base/testing/polling.rs", "the same for unit tests"),
    ("cluster-tests/simulation/node.rs", "time is simulated"),
    (
        "cluster-tests/simulation/world/disk.rs",
        "time is simulated",
    ),
    (
        "src/keys/cache/actor/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/api/ingress/http2.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/keys/cache/handle/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/keys/gateway/actor/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/keys/predefined_keys.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/cluster/external/coordinated_keystore/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/keystore/migration/live/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/cluster/external/coordinated_keystore/tests/migration.rs",
        "time is paused: a sleep only moves the clock",
    ),
];

/// The only places that may use the actor library.
pub(super) const ACTORS: &[&str] = &["actor.rs", "messages.rs", "node/"];

/// Directories that must not use the wall clock, because it can jump. `WALL_CLOCK_EXCEPTIONS` lists exceptions, such as
/// certificates, which have dates.
pub(super) const NO_WALL_CLOCK: &[&str] = &["state_machine/", "storage/", "raft/", "keys/cache/"];
pub(super) const WALL_CLOCK_EXCEPTIONS: &[&str] = &[
    "raft/transport/tls/",
    "raft/transport/tls.rs",
    // The wall clock is safe here: the first term after a start only has to be greater than earlier terms.
    "raft/election/campaign/mod.rs",
];

/// The only places that may read environment variables.
pub(super) const ENVIRONMENT: &[&str] = &[
    "base/build.rs",
    "base/os/cache.rs",
    "base/tasks/thread_counts.rs",
    "http_client/http_proxy.rs",
    "config/env.rs",
    "cli/",
    "telemetry/",
    "live_tests.rs",
    "test_services/bao.rs",
    "crypto/tls/system_roots.rs",
    "providers/aws/chain.rs",
];

/// The only files with `unsafe` code. They define or call C functions. Only the first three are part of `kes`.
pub(super) const UNSAFE: &[&str] = &[
    "src/base/os/windows/calls.rs",
    "src/node/allocator.rs",
    "src/storage/db/engine_sync.rs",
    "cluster-tests/simulation/world/c_library.rs",
    "cluster-tests/fuzz/guided.rs",
];

/// The only places below `src/` that may depend on the operating system, apart from tests.
pub(super) const SYSTEM_SPECIFIC: &[&str] = &[
    "base/os/mod.rs",
    "base/os/linux.rs",
    "base/os/macos.rs",
    "base/os/unix/",
    "base/os/windows/",
    "base/testing/",
    "test_services/",
    // Only Unix compiles these modules.
    "keystore/directory.rs",
    "keystore/directory/",
    "kubernetes_kms/",
    "node/allocator.rs",
    "storage/db/engine_sync.rs",
];

/// Directories that the simulation runs. They must take their time from tokio, and leave threads to the executor of the
/// storage.
pub(super) const SIMULATED: &[&str] = &["state_machine/", "storage/", "raft/", "cluster/"];
pub(super) const THREAD_EXCEPTIONS: &[&str] = &[
    "storage/executor.rs",
    // The simulation has no snapshot files and no migrations.
    "cluster/snapshot/coverage.rs",
    "cluster/snapshot/record.rs",
    "cluster/snapshot/save.rs",
    "cluster/snapshot/restore.rs",
    "cluster/migration/",
];

/// Directory of the black-box tests. Only the paths in `WHITE_BOX` may use the crate.
pub(super) const BLACK_BOX: &str = "cluster-tests/";
pub(super) const WHITE_BOX: &[&str] = &[
    RIGS,
    "cluster-tests/fuzz/",
    "cluster-tests/simulation/",
    "cluster-tests/security/access_matrix.rs",
    "cluster-tests/references/openapi.rs",
];
