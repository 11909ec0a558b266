//! Log levels: the minimum severity that the error log keeps, for each module of the program.

use std::time::{Duration, Instant};

use crate::slog::Severity;

/// Modules that have their own log level, named after source folders. The names appear in the
/// configuration.
const MODULES: [&str; 18] = [
    "api",
    "audit",
    "authz",
    "base",
    "cache",
    "cli",
    "client",
    "config",
    "crypto",
    "gateway",
    "ingress",
    "keystore",
    "machine",
    "node",
    "raft",
    "storage",
    "telemetry",
    "wire",
];

/// Returns the name of the log module for code in the top-level `folder` of a crate. `crate_name`
/// is given without its prefix `keswick_`.
///
/// Usually a crate is its own log module. The exceptions are listed here.
fn module_of<'a>(crate_name: &'a str, folder: &'a str) -> &'a str {
    match (crate_name, folder) {
        // Folders that are log modules of their own.
        ("access", "audit" | "authz") | ("api", "ingress") | ("keys", "cache" | "gateway") => {
            folder
        }
        // Crates and folders that belong to a log module with another name.
        ("access" | "keys", _) => "api",
        ("cluster", _) | ("keystore", "migration") => "gateway",
        ("state_machine", _) => "machine",
        ("resolver", _) => "node",
        ("login", _) => "authz",
        ("http_client" | "providers", _) => "keystore",
        // These crates implement commands and log nothing.
        (
            "application_rights" | "backup_folder" | "deployment" | "diagnosis" | "kubernetes_kms"
            | "overview" | "store_check",
            _,
        ) => "cli",
        _ => crate_name,
    }
}

/// A module of the program that has its own log level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Module(&'static str);

impl Module {
    /// Returns the module called `name`, if there is one.
    pub fn parse(name: &str) -> Option<Self> {
        MODULES.into_iter().find(|module| *module == name).map(Self)
    }

    /// Maps a `tracing` target (a Rust module path) to its log module. Returns `None` for
    /// third-party crates.
    pub(crate) fn of_target(target: &str) -> Option<Self> {
        let mut path = target.split("::");
        let crate_name = path.next()?.strip_prefix("keswick_")?;
        let folder = path.next().unwrap_or_default();
        Self::parse(module_of(crate_name, folder))
    }

    /// Returns the name of the module.
    pub fn name(self) -> &'static str {
        self.0
    }

    /// Returns all module names, separated by commas, for messages.
    pub fn names() -> String {
        MODULES.join(", ")
    }
}

/// Minimum severities of the records that are logged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Levels {
    /// Level of the modules without their own setting.
    pub default: Severity,
    /// Levels of individual modules.
    pub modules: Vec<(Module, Severity)>,
}

impl Levels {
    /// Creates levels with the same minimum severity for all modules.
    pub fn uniform(default: Severity) -> Self {
        Self {
            default,
            modules: Vec::new(),
        }
    }
}

/// A log level change that expires automatically.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TemporaryLevel {
    /// Module whose level is changed.
    pub module: Module,
    /// Minimum severity while the change lasts.
    pub severity: Severity,
    /// When the change expires.
    pub until: Instant,
}

impl TemporaryLevel {
    /// Returns the time until the change expires.
    pub fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }
}

/// The log levels in effect: the configured ones and temporary changes.
#[derive(Clone, Debug)]
pub struct EffectiveLevels {
    /// Levels from the configuration.
    pub configured: Levels,
    /// Temporary changes, possibly including expired ones.
    pub temporary: Vec<TemporaryLevel>,
}

impl EffectiveLevels {
    /// Returns the minimum severity logged for `module`. Pass `None` for third-party crates.
    pub fn threshold(&self, module: Option<Module>) -> Severity {
        let Some(module) = module else {
            return self.configured.default;
        };

        let applies =
            |change: &&TemporaryLevel| change.module == module && !change.time_left().is_zero();
        if let Some(change) = self.temporary.iter().find(applies) {
            return change.severity;
        }

        self.configured
            .modules
            .iter()
            .find(|(configured, _)| *configured == module)
            .map_or(self.configured.default, |(_, severity)| *severity)
    }

    /// Returns a copy with the temporary level `change` added. Drops expired changes and any
    /// earlier change for the same module.
    pub(crate) fn with_change(&self, change: TemporaryLevel) -> Self {
        let others = self
            .temporary
            .iter()
            .filter(|other| other.module != change.module && !other.time_left().is_zero());
        Self {
            configured: self.configured.clone(),
            temporary: others.copied().chain([change]).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the names of the folders in `path`.
    fn folders(path: &str) -> Vec<String> {
        std::fs::read_dir(path)
            .expect("a folder")
            .flatten()
            .filter(|entry| entry.path().is_dir())
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect()
    }

    /// Returns the name of the crate in `path`, as it appears in module paths.
    fn crate_name_in(path: &str) -> String {
        let manifest = std::fs::read_to_string(format!("{path}/Cargo.toml"))
            .expect("every folder of code is a crate");
        // The first string in a manifest is the name of the package.
        let package = manifest.split('"').nth(1).expect("a name");
        package.replace('-', "_")
    }

    /// All code of the program belongs to a log module, and each log module has some code.
    #[test]
    fn the_modules_are_the_folders_of_the_source() {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

        // Collect a `tracing` target for the root of each crate, and for each of its folders.
        let mut targets = Vec::new();
        for crate_folder in folders(source) {
            if ["docs", "test_services"].contains(&crate_folder.as_str()) {
                continue;
            }
            let path = format!("{source}/{crate_folder}");
            let crate_name = crate_name_in(&path);
            for folder in folders(&path) {
                targets.push(format!("{crate_name}::{folder}"));
            }
            targets.push(crate_name);
        }

        let modules: BTreeSet<&str> = targets
            .iter()
            .map(|target| Module::of_target(target).expect(target).name())
            .collect();
        assert!(modules.into_iter().eq(MODULES));
    }

    #[test]
    fn event_targets_map_to_their_modules() {
        let module_name = |target| Module::of_target(target).map(Module::name);
        for (target, module) in [
            (module_path!(), "telemetry"),
            ("keswick_node::run", "node"),
            ("keswick_raft::transport::accept", "raft"),
            ("keswick_api", "api"),
            ("keswick_access::request", "api"),
            ("keswick_access::audit::writer", "audit"),
            ("keswick_keystore::migration::live", "gateway"),
            ("keswick_providers::vault", "keystore"),
        ] {
            assert_eq!(module_name(target), Some(module), "{target}");
        }
        for target in ["keswick", "keswick_docs", "keswickraft::raft", "h2::server"] {
            assert_eq!(module_name(target), None, "{target}");
        }
    }

    #[test]
    fn the_most_specific_unexpired_level_applies() {
        let raft = Module::parse("raft").expect("a module");
        let cache = Module::parse("cache").expect("a module");
        let levels = EffectiveLevels {
            configured: Levels {
                default: Severity::WARN,
                modules: vec![(raft, Severity::ERROR)],
            },
            temporary: Vec::new(),
        };
        let change = |time_left: Duration| TemporaryLevel {
            module: raft,
            severity: Severity::DEBUG,
            until: Instant::now() + time_left,
        };
        assert_eq!(levels.threshold(None), Severity::WARN);
        assert_eq!(levels.threshold(Some(cache)), Severity::WARN);
        assert_eq!(levels.threshold(Some(raft)), Severity::ERROR);
        let changed = levels.with_change(change(Duration::from_secs(60)));
        assert_eq!(changed.threshold(Some(raft)), Severity::DEBUG);
        assert_eq!(changed.threshold(Some(cache)), Severity::WARN);
        let expired = changed.with_change(change(Duration::ZERO));
        assert_eq!(expired.temporary.len(), 1);
        assert_eq!(expired.threshold(Some(raft)), Severity::ERROR);
    }
}
