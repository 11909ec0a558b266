//! Derives an application's rules and
//! [default key](keswick_application_rights::default_keys::DefaultKeys) from the flags, its policy
//! and its files.
//!
//! The application's files are those that an earlier `kes access grant` has written. They set its
//! environment variables, which differ between MinIO and other clients. A flag overrides what the
//! application has, and everything without a flag is kept.

use keswick_access::authz::policy::Policy;
use keswick_wire::kv::SECRET_RIGHTS_PATH;
use keswick_wire::policy::{Patterns, PolicyResponse};
use keswick_wire::policy_request::WritePolicyRequest;
use keswick_wire::routes;

use super::client_kind::ClientKind;
use super::sidecar;
use super::variable_files::VariableFiles;
use keswick_application_rights::preset::{self, Preset, SIDECAR_RULE};
use keswick_application_rights::{default_keys, secrets};

/// What the application has after the command.
pub struct Wanted {
    /// The [preset](keswick_application_rights::preset::Preset) of the rules. If `is_custom` is
    /// set, no preset has produced the rules, and this is only the one that fits the files:
    /// `object-store` for those of MinIO, otherwise `encrypt`.
    pub preset: Preset,
    /// The rules of the policy.
    pub rules: WritePolicyRequest,
    /// Whether the files get the variables of MinIO, of another application, or, if that is
    /// unknown, of both.
    pub kind: ClientKind,
    /// MinIO's default key. It is set exactly if [`Self::may_be_minio`] is true.
    pub default_key: Option<String>,
    /// Whether the default key was derived from a key pattern, because neither the existing policy
    /// nor a file names it. False for an application without a policy, which has no default key
    /// yet.
    pub is_default_key_guessed: bool,
    /// Whether the application keeps a custom policy.
    pub is_custom: bool,
}

impl Wanted {
    /// Combines the flags `given_preset`, `keys` and `kv` with the existing `policy` and `files`,
    /// or returns a usage error.
    pub fn new<'a>(
        given_preset: Option<Preset>,
        mut keys: Vec<&'a str>,
        mut kv: Vec<&'a str>,
        policy: Option<&'a PolicyResponse>,
        files: &VariableFiles,
    ) -> Result<Self, &'static str> {
        let former_kind = files.client_kind();
        // Whether a flag says what the application may do. Otherwise, it keeps its rules.
        let has_rights_flags = given_preset.is_some() || !keys.is_empty() || !kv.is_empty();
        let preset = match given_preset {
            Some(preset) => preset,
            None => infer_preset(policy, former_kind, has_rights_flags)?,
        };

        if let Some(policy) = policy {
            inherit_patterns(policy, preset, &mut keys, &mut kv);
            if has_rights_flags && given_preset.is_none() {
                check_patterns_are_known(policy, &keys, &kv)?;
            }
        }

        let rules = choose_rules(preset, &keys, &kv, policy, has_rights_flags)?;

        let kept_custom_policy =
            policy.filter(|policy| !has_rights_flags && Preset::of(policy).is_none());
        let mut wanted = Self {
            preset,
            rules,
            kind: choose_kind(given_preset, preset, former_kind, kept_custom_policy),
            default_key: None,
            is_default_key_guessed: false,
            is_custom: kept_custom_policy.is_some(),
        };
        if wanted.may_be_minio() {
            wanted.choose_default_key(policy, files, keys.first().unwrap_or(&"*"));
        }
        Ok(wanted)
    }

    /// Sets `default_key` and `is_default_key_guessed`. The first of these sources decides:
    ///
    /// 1. The `files`.
    /// 2. The rule of the `policy` that records the key's name.
    /// 3. The policy's only key pattern, if the new rules still allow the key that it implies.
    /// 4. `new_pattern`, which is the application's first key pattern from now on.
    ///
    /// A pattern implies a key by a naming rule: `minio*` implies `minio-default`.
    fn choose_default_key(
        &mut self,
        policy: Option<&PolicyResponse>,
        files: &VariableFiles,
        new_pattern: &str,
    ) {
        // A grant would have written the policy's key, recorded or implied, into the files.
        let policy_key = policy.and_then(default_keys::of_policy);
        let from_new_pattern = preset::default_key(new_pattern);
        let unedited_key = policy_key.as_deref().unwrap_or(&from_new_pattern);

        let from_files = default_key_in_files(files, unedited_key);
        let from_record = policy.and_then(preset::recorded_default_key);
        let from_old_pattern = policy_key.as_deref().filter(|key| self.allows_key(key));

        let known_key = from_files.or(from_record).or(from_old_pattern);
        // An earlier grant may have written its guess into the files.
        let is_from_pattern = known_key.is_none_or(|key| key == from_new_pattern);
        self.is_default_key_guessed =
            policy.is_some() && (known_key.is_none() || (is_from_pattern && policy_key.is_none()));
        self.default_key = Some(known_key.unwrap_or(&from_new_pattern).to_owned());
    }

    /// Returns whether the client is or may be MinIO. Only such a client has a default key.
    pub fn may_be_minio(&self) -> bool {
        self.kind != ClientKind::Application
    }

    /// Makes `key` MinIO's default key, or returns a usage error. A client with a custom policy may
    /// be of any kind so far; it counts as MinIO from now on.
    pub fn set_default_key(&mut self, key: &str) -> Result<(), String> {
        if !self.may_be_minio() && !self.is_custom {
            return Err("'--default-key' needs the preset 'object-store'".to_owned());
        }
        if !self.allows_key(key) {
            return Err(format!(
                "the policy does not allow the default key '{key}'; {}",
                self.advice_for_denied_key()
            ));
        }

        if !self.may_be_minio() {
            self.kind = ClientKind::Minio;
        }
        self.default_key = Some(key.to_owned());
        self.is_default_key_guessed = false;
        Ok(())
    }

    /// Returns the default key, unless it is a guess or the rules don't allow it.
    pub fn known_default_key(&self) -> Option<&str> {
        self.default_key
            .as_deref()
            .filter(|key| !self.is_default_key_guessed && self.allows_key(key))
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

    /// Adds the rule that a [sidecar](keswick_keystore::kes::KesStore) needs, or returns a usage
    /// error if none can serve the application.
    pub fn add_sidecar(&mut self) -> Result<(), &'static str> {
        let has_secrets = self
            .rules
            .allow
            .0
            .iter()
            .any(|rule| rule.starts_with(SECRET_RIGHTS_PATH));
        let is_encrypt_or_custom = self.preset == Preset::Encrypt || self.is_custom;
        let can_have_sidecar = self.may_be_minio() || (is_encrypt_or_custom && !has_secrets);
        if !can_have_sidecar {
            return Err(
                "a sidecar needs the preset 'object-store' or 'encrypt', or a custom policy, and \
                 serves no KV; '--no-sidecar' removes an existing one",
            );
        }
        sidecar::allow_health_check(&mut self.rules)
    }
}

/// Chooses the preset if `--preset` is not given: from the existing `policy`, or else from the kind
/// of client that the files are for.
fn infer_preset(
    policy: Option<&PolicyResponse>,
    former_kind: Option<ClientKind>,
    has_rights_flags: bool,
) -> Result<Preset, &'static str> {
    if let Some(preset) = policy.and_then(Preset::of) {
        return Ok(preset);
    }
    if former_kind == Some(ClientKind::Minio) {
        return Ok(Preset::ObjectStore);
    }
    match policy {
        // If flags change a custom policy, its new rules come from the most similar preset.
        Some(custom_policy) if has_rights_flags => Preset::underlying(custom_policy),
        _ => Ok(Preset::Encrypt),
    }
}

/// Fills `keys` and `kv` with the patterns of the existing `policy`, where no flag has given any.
fn inherit_patterns<'a>(
    policy: &'a PolicyResponse,
    preset: Preset,
    keys: &mut Vec<&'a str>,
    kv: &mut Vec<&'a str>,
) {
    // These presets need neither keys nor secrets.
    if matches!(preset, Preset::Monitor | Preset::Auditor | Preset::Backup) {
        return;
    }

    if keys.is_empty() {
        *keys = preset::keys_of(policy);
    }
    // Don't inherit inactive KV rules: writing them would activate them, which only '--kv' may do.
    if kv.is_empty() && !policy.kv_rules_inactive {
        *kv = secrets::patterns_of(policy);
    }
}

/// Returns the application's new rules, or a usage error. They come from `preset`, unless a
/// `policy` exists and no flag changes it.
fn choose_rules(
    preset: Preset,
    keys: &[&str],
    kv: &[&str],
    policy: Option<&PolicyResponse>,
    has_rights_flags: bool,
) -> Result<WritePolicyRequest, &'static str> {
    let Some(policy) = policy else {
        if !has_rights_flags {
            return Err(
                "no keys specified, and the application is new or was revoked; use '--keys' with \
                 its '--preset', or '--preset admin' or '--preset monitor'",
            );
        }
        return rules_of_preset(preset, keys, kv);
    };

    let mut rules = if has_rights_flags {
        rules_of_preset(preset, keys, kv)?
    } else {
        let mut allow = policy.allow.clone();
        // Writing a policy would activate its inactive rules for KV secrets, so don't update it.
        if !policy.kv_rules_inactive {
            allow.0.extend(preset::newer_rules(policy));
        }
        WritePolicyRequest {
            allow,
            deny: policy.deny.clone(),
        }
    };
    keep_optional_rules(policy, preset, &mut rules);
    Ok(rules)
}

/// Returns the rules of `preset` for the patterns `keys` and `kv`, or a usage error.
fn rules_of_preset(
    preset: Preset,
    keys: &[&str],
    kv: &[&str],
) -> Result<WritePolicyRequest, &'static str> {
    check_patterns_fit_preset(preset, keys, kv)?;
    Ok(WritePolicyRequest {
        allow: preset.allowed_paths(keys, kv),
        deny: Patterns::default(),
    })
}

/// Copies the rules that an earlier grant has added to its preset from `policy` to `rules`.
fn keep_optional_rules(policy: &PolicyResponse, preset: Preset, rules: &mut WritePolicyRequest) {
    // Keep the rule for a sidecar's health check, because another identity of the application may
    // have a sidecar.
    if Preset::of(policy) == Some(preset) && policy.allow.0.contains(SIDECAR_RULE) {
        rules.allow.0.insert(SIDECAR_RULE.to_owned());
    }

    // Keep the rules that record and guard the default key.
    if preset == Preset::ObjectStore {
        let record = preset::recorded_default_key(policy).map(preset::default_key_rule);
        rules.allow.0.extend(record);
        let guards = preset::uncreatable_keys(&policy.deny).map(preset::creation_rule);
        rules.deny.0.extend(guards);
    }
}

/// Chooses the kind of client for the new files. `former_kind` is that of the existing files, and
/// `custom_policy` is the application's policy if it is custom and stays unchanged.
fn choose_kind(
    given_preset: Option<Preset>,
    preset: Preset,
    former_kind: Option<ClientKind>,
    custom_policy: Option<&PolicyResponse>,
) -> ClientKind {
    // Files with MinIO's variables keep them, even if the policy was edited or deleted. Only
    // '--preset' removes them.
    if given_preset.is_none()
        && let Some(kind @ (ClientKind::Minio | ClientKind::Unknown)) = former_kind
    {
        return kind;
    }

    if preset == Preset::ObjectStore {
        ClientKind::Minio
    } else if former_kind.is_none() && custom_policy.is_some_and(preset::may_be_of_minio) {
        // There are no files that would show whether the client is MinIO.
        ClientKind::Unknown
    } else {
        ClientKind::Application
    }
}

/// Returns the default key that the `files` name, or `None` if they name none.
///
/// If the files disagree, the user has edited one of them. The edited key wins, which is the one
/// that differs from `unedited_key`, the key that a grant would have written.
fn default_key_in_files<'a>(files: &'a VariableFiles, unedited_key: &str) -> Option<&'a str> {
    let keys = files.default_keys();
    let edited_key = keys.iter().find(|key| **key != unedited_key);
    edited_key.or(keys.first()).copied()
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
        Preset::Auditor if has_keys || has_secrets => {
            Err("the preset 'auditor' uses no keys; leave out '--keys' and '--kv'")
        }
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
