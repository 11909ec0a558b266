//! Derives an application's rules and default key from the flags, its policy and its files.
//!
//! A flag overrides what the application has, and everything without a flag is kept. A *preset* is
//! a template of rules, which patterns of key names and of KV secrets complete. A policy whose
//! rules equal those of no preset is *custom*. The *default key* is the key with which MinIO
//! encrypts its own settings.
//!
//! A policy's rules for KV secrets are *inactive* if they are listed, but grant nothing until an
//! admin writes the policy again. A *sidecar* is a key server on the application's own host, which
//! forwards its requests to the cluster.

use keswick_access::authz::policy::Policy;
use keswick_wire::kv::SECRET_RIGHTS_PATH;
use keswick_wire::policy::{Patterns, PolicyResponse};
use keswick_wire::policy_request::WritePolicyRequest;
use keswick_wire::routes;

use crate::access::client_kind::ClientKind;
use crate::access::preset::{self, Preset, SIDECAR_RULE};
use crate::access::variable_files::VariableFiles;
use crate::access::{default_keys, secrets, sidecar};

/// What the application has after the command.
pub(super) struct Wanted {
    /// The preset of the rules. An unchanged custom policy counts as `encrypt`.
    pub(super) preset: Preset,
    pub(super) rules: WritePolicyRequest,
    /// Whether the files get the variables of MinIO, of another application, or, if that is
    /// unknown, of both.
    pub(super) kind: ClientKind,
    /// MinIO's default key, or `None` if the application is no object store.
    pub(super) default_key: Option<String>,
    /// Whether the application has a policy already, but neither that nor a file proves its default
    /// key.
    pub(super) is_default_key_guessed: bool,
    /// Whether the application keeps a custom policy.
    pub(super) is_custom: bool,
}

impl Wanted {
    /// Completes `given_preset` and the patterns `keys` and `kv` from the existing `policy` and
    /// `files`, or returns a usage error.
    pub(super) fn new<'a>(
        given_preset: Option<Preset>,
        mut keys: Vec<&'a str>,
        mut kv: Vec<&'a str>,
        policy: Option<&'a PolicyResponse>,
        files: &VariableFiles,
    ) -> Result<Self, &'static str> {
        let former_kind = files.client_kind();
        // Without a flag for rights, the existing policy keeps its rules.
        let has_rights_flags = given_preset.is_some() || !keys.is_empty() || !kv.is_empty();
        let unchanged_policy = if has_rights_flags { None } else { policy };

        // Take the preset from the flag, or else from the policy, or else from the files.
        let preset_from_files =
            (former_kind == Some(ClientKind::Minio)).then_some(Preset::ObjectStore);
        let known_preset = given_preset
            .or(policy.and_then(Preset::of))
            .or(preset_from_files);
        // If flags change a custom policy, its new rules come from the preset that it resembles
        // most.
        let preset = match (known_preset, policy) {
            (Some(preset), _) => preset,
            (None, Some(custom)) if has_rights_flags => Preset::underlying(custom)?,
            (None, _) => Preset::Encrypt,
        };

        // Take the patterns that no flag gives from the policy.
        let uses_keys = !matches!(preset, Preset::Monitor | Preset::Backup);
        if keys.is_empty() && uses_keys {
            keys = policy.map(preset::keys_of).unwrap_or_default();
        }

        // Don't take over inactive KV rules: writing them would activate them, which only '--kv'
        // may do.
        if kv.is_empty() && uses_keys {
            let active_policy = policy.filter(|policy| !policy.kv_rules_inactive);
            kv = active_policy.map(secrets::patterns_of).unwrap_or_default();
        }

        if let Some(policy) = policy
            && has_rights_flags
            && given_preset.is_none()
        {
            check_patterns_are_known(policy, &keys, &kv)?;
        }

        let (mut allow, deny) = match unchanged_policy {
            Some(policy) => (policy.allow.clone(), policy.deny.clone()),
            None => {
                check_patterns_fit_preset(preset, &keys, &kv)?;
                (preset.allowed_paths(&keys, &kv), Patterns::default())
            }
        };

        // Keep the rule for a sidecar's health check, because another identity of the application
        // may have a sidecar.
        if let Some(policy) = policy.filter(|policy| Preset::of(policy) == Some(preset)) {
            allow.0.extend(policy.allow.0.get(SIDECAR_RULE).cloned());
        }

        // Keep the rule that records the name of the default key.
        let recorded_default_key =
            policy.and_then(|policy| preset::recorded_default_key(&policy.allow));
        if preset == Preset::ObjectStore {
            allow
                .0
                .extend(recorded_default_key.map(preset::default_key_rule));
        }

        let custom = unchanged_policy.filter(|policy| Preset::of(policy).is_none());
        let kind = match (given_preset, former_kind) {
            // Files with MinIO's variables keep them, even if the policy was edited or deleted.
            // Only '--preset' removes them.
            (None, Some(kind @ (ClientKind::Minio | ClientKind::Unknown))) => kind,
            _ if preset == Preset::ObjectStore => ClientKind::Minio,
            // There are no files that would show whether the custom policy is that of a MinIO.
            (None, None) if custom.is_some_and(preset::may_be_of_minio) => ClientKind::Unknown,
            _ => ClientKind::Application,
        };

        let mut wanted = Self {
            preset,
            rules: WritePolicyRequest { allow, deny },
            kind,
            default_key: None,
            is_default_key_guessed: false,
            is_custom: custom.is_some(),
        };
        // A client that is or may be MinIO needs a default key.
        if kind != ClientKind::Application {
            wanted.keep_default_key(policy, files, keys.first().unwrap_or(&"*"));
        }
        Ok(wanted)
    }

    /// Sets `default_key` and `is_default_key_guessed`. Takes the key from the `files` or the
    /// `policy`, or else derives its name from `pattern`, the application's first key pattern.
    fn keep_default_key(
        &mut self,
        policy: Option<&PolicyResponse>,
        files: &VariableFiles,
        pattern: &str,
    ) {
        // `recorded_key` is named in a rule of the policy. `policy_key` is that key too or, without
        // such a rule, the key that follows from the policy's only key pattern.
        let recorded_key = policy.and_then(|policy| preset::recorded_default_key(&policy.allow));
        let policy_key = policy.and_then(default_keys::of_policy);
        let derived_key = preset::default_key(pattern);

        // The files usually have the same default key. If they disagree, the user has edited one of
        // them, so prefer the key that differs from what a grant would have written.
        let file_keys = files.default_keys();
        let expected_key = policy_key.as_ref().unwrap_or(&derived_key);
        let edited_key = file_keys.iter().find(|key| *key != expected_key);
        let file_key = edited_key.or(file_keys.first()).copied();

        let implied_key = policy_key.as_deref().filter(|key| self.allows_key(key));
        let existing_key = file_key.or(recorded_key).or(implied_key);
        self.is_default_key_guessed = existing_key.is_none() && policy.is_some();
        self.default_key = Some(existing_key.unwrap_or(&derived_key).to_owned());
    }

    /// Makes `key` MinIO's default key, or returns a usage error. With a custom policy, this is how
    /// the user says that the client is MinIO.
    pub(super) fn set_default_key(&mut self, key: &str) -> Result<(), String> {
        if self.default_key.is_none() && !self.is_custom {
            return Err("'--default-key' needs the preset 'object-store'".to_owned());
        }
        if !self.allows_key(key) {
            return Err(format!(
                "the policy does not allow the default key '{key}'; {}",
                self.advice_for_denied_key()
            ));
        }

        if self.kind == ClientKind::Application {
            self.kind = ClientKind::Minio;
        }
        self.default_key = Some(key.to_owned());
        self.is_default_key_guessed = false;
        Ok(())
    }

    /// Returns whether MinIO can use `key`, for which it must both generate and decrypt data keys.
    /// A MinIO that can only generate them can't read its settings, and would store plain text.
    pub(super) fn allows_key(&self, key: &str) -> bool {
        [routes::KEY_GENERATE, routes::KEY_DECRYPT]
            .iter()
            .all(|route| self.allows(&format!("{route}{key}")))
    }

    /// Returns how the user can allow a default key that the rules deny.
    pub(super) fn advice_for_denied_key(&self) -> &'static str {
        if self.is_custom {
            "let its rules allow 'generate' and 'decrypt' with that key"
        } else {
            "add it to '--keys'"
        }
    }

    pub(super) fn allows(&self, path: &str) -> bool {
        Policy::new(self.rules.allow.0.clone(), self.rules.deny.0.clone()).allows(path)
    }

    /// Adds the rule that a sidecar needs, or returns a usage error if none can serve the
    /// application.
    pub(super) fn add_sidecar(&mut self) -> Result<(), &'static str> {
        let has_secrets = self
            .rules
            .allow
            .0
            .iter()
            .any(|rule| rule.starts_with(SECRET_RIGHTS_PATH));
        // A client with a default key may be MinIO, which can always have a sidecar. A custom
        // policy passes this check because it counts as `encrypt`.
        if self.default_key.is_none() && (self.preset != Preset::Encrypt || has_secrets) {
            return Err(
                "a sidecar needs the preset 'object-store' or 'encrypt', or a custom policy, and \
                 serves no KV; '--no-sidecar' removes an existing one",
            );
        }
        sidecar::allow_health_check(&mut self.rules)
    }
}

/// Returns a usage error if `preset` needs patterns that `keys` and `kv` lack, or can't use the
/// ones that they have.
fn check_patterns_fit_preset(
    preset: Preset,
    keys: &[&str],
    kv: &[&str],
) -> Result<(), &'static str> {
    const NO_KEYS: &str = "no keys specified; use '--keys' with the application's '--preset', or \
                           '--preset admin' or '--preset monitor'";

    let has_keys = !keys.is_empty();
    let has_secrets = !kv.is_empty();
    match preset {
        Preset::Monitor if has_keys => Err(
            "the preset 'monitor' uses no keys; leave out '--keys', or choose another '--preset'",
        ),
        Preset::Backup if has_keys || has_secrets => {
            Err("the preset 'backup' uses no keys; leave out '--keys' and '--kv'")
        }
        // An application that uses only KV secrets has this preset too.
        Preset::Encrypt if !has_keys && !has_secrets => Err(NO_KEYS),
        Preset::Sign | Preset::ObjectStore | Preset::RustFs if !has_keys => Err(NO_KEYS),
        Preset::RustFs if !has_secrets => {
            Err("RustFS also needs secrets, usually --kv 'secret/rustfs/*'")
        }
        _ => Ok(()),
    }
}

/// Returns a usage error if `policy` has rules for keys or for KV secrets, but `keys` or `kv` is
/// empty, because neither a flag nor the rules have yielded a pattern. Rewriting the policy would
/// then drop those rules.
fn check_patterns_are_known(
    policy: &PolicyResponse,
    keys: &[&str],
    kv: &[&str],
) -> Result<(), &'static str> {
    let has_rules = |path| policy.allow.0.iter().any(|rule| rule.starts_with(path));
    let loses_keys = keys.is_empty() && has_rules(routes::KEY_PREFIX);
    let loses_secrets = kv.is_empty() && has_rules(SECRET_RIGHTS_PATH) && !policy.kv_rules_inactive;

    if loses_keys || loses_secrets {
        Err("the policy has custom rules; name its '--preset', with all '--keys' and '--kv'")
    } else {
        Ok(())
    }
}
