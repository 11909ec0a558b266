//! `kes access grant`. A repeated command changes only what its flags ask for, and the servers and
//! trusted certificates.

use std::path::{Path, PathBuf};

use keswick_access::authz::policy::Policy;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::{quote, shell_word};
use keswick_client::{Client, ClientError};
use keswick_crypto::signing::SigningKeyType;
use keswick_deployment::environment_file::{DEFAULT_KEY, WrittenEnvironment};
use keswick_wire::error::{IDENTITY_NOT_FOUND, POLICY_NOT_FOUND};
use keswick_wire::kv::SECRET_RIGHTS_PATH;
use keswick_wire::policy::{Patterns, PolicyResponse};
use keswick_wire::policy_request::WritePolicyRequest;
use keswick_wire::routes;
use serde_json::json;

use super::args::GrantArgs;
use super::credentials::{Credentials, read_environment};
use super::preset::{self, Preset, SIDECAR_RULE};
use super::trust::Servers;
use super::{admins, application, default_keys, login_roles_of, secrets, sidecar};
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::loaded_directory::connect_to_all;
use crate::terminal::output::{Output, print_labeled_error};

/// Runs `kes access grant`.
pub(super) async fn run(args: &GrantArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes access grant", &args.rest);
    let name = application(&mut arguments)?;
    let keys = preset::key_patterns(&args.keys).map_err(|message| arguments.usage(message))?;
    let kv = secrets::patterns(&args.kv).map_err(|message| arguments.usage(message))?;

    let usual_directory = PathBuf::from(format!("{name}-access"));
    let directory = args.out.as_ref().unwrap_or(&usual_directory);
    let mut credentials = Credentials::read_or_generate(directory, args)?;
    let names_rights = !keys.is_empty() || !kv.is_empty() || args.preset.is_some();
    if credentials.is_new && !names_rights && args.out.is_none() {
        return Err(arguments.usage(format!(
            "there are no credentials in '{name}-access'; use '--keys' for a new application, or \
             '--out' for another directory"
        )));
    }

    let identity = credentials.key.identity();
    let client = connect_to_all(&args.connection).await?.client;
    let grant = Grant {
        client: &client,
        name,
        identity: identity.as_str(),
        context: format!("failed to give {} access: ", quote(name)),
    };

    let admin = admins::identity_of(&client, name)
        .await
        .or_failure(&grant.context)?;
    if admin.is_some() || args.preset == Some(Preset::Admin) {
        return admins::grant(
            args,
            &client,
            name,
            admin.as_deref(),
            &credentials,
            directory,
        )
        .await;
    }

    if !kv.is_empty() {
        let mounts = client.kv_mounts().await.or_failure(&grant.context)?;
        secrets::warn_of_mistakes(&kv, &mounts);
    }

    let servers = Servers::find(&client, args, directory).await?;
    let policy = match client.get_policy(name).await {
        Err(error) if error.is_api(404, POLICY_NOT_FOUND) => None,
        policy => Some(policy.or_failure(&grant.context)?),
    };

    // A further identity of the application gets the settings of the first one, if those are at
    // hand.
    let usual = policy
        .as_ref()
        .and_then(|_| read_environment(&usual_directory).ok()?);
    if credentials.is_new && usual.is_some() {
        credentials.inherit_from(&usual_directory, args)?;
    }

    let environment = credentials.environment.as_ref().or(usual.as_ref());

    let mut wanted = Wanted::new(args.preset, keys, kv, policy.as_ref(), environment)
        .map_err(|message| arguments.usage(message))?;
    if let Some(key) = &args.default_key {
        wanted
            .set_default_key(key)
            .map_err(|message| arguments.usage(message))?;
    }
    if credentials.sidecar.is_some() {
        wanted
            .add_sidecar()
            .map_err(|message| arguments.usage(message))?;
    }

    let mut changes = grant.rule_changes(policy.as_ref(), &wanted.rules, args)?;
    let has_rules = changes.is_empty();
    let is_assigned = !credentials.is_new && grant.is_assigned(directory, args.reuse).await?;

    let protections = match &wanted.default_key {
        _ if !args.protect => Vec::new(),
        Some(key) => default_keys::protect(&client, key).await?,
        None => return Err(arguments.usage("'--protect' needs the preset 'object-store'")),
    };

    // Change the server before writing the files. An API key in a file that has no access was then
    // revoked, and was not left behind by an interrupted command.
    let is_granted = grant
        .change_server((!has_rules).then_some(&wanted.rules), is_assigned)
        .await?;
    changes.extend((!is_assigned).then(|| "gave the identity access".to_owned()));
    changes.retain(|_| is_granted);
    changes.extend(protections);

    let written = credentials.write(name, wanted.default_key.as_deref(), &servers, args);
    if written.is_err() && credentials.is_new && !directory.join("apikey").exists() {
        // Ignore the error: the API key is lost, so the assignment gives no client access.
        let _ = client.delete_identity(identity.as_str()).await;
    }
    changes.extend(written?);

    if let Some(key) = &wanted.default_key
        && is_granted
        && wanted.allows_key(key)
    {
        let recorded = default_keys::record(&client, name, key, args.default_key.is_some()).await;
        changes
            .extend(recorded.or_failure("failed to record the default key; repeat the command: ")?);
    }

    if let Some(key) = &wanted.default_key
        && (args.default_key.is_some() || args.reuse)
    {
        default_keys::warn_if_missing(&client, key).await;
    }
    wanted.warn_if_default_key_is_denied();
    wanted.warn_if_default_key_is_overridden();
    wanted.warn_if_probe_key_is_denied();
    wanted.warn_of_wrong_purposes(&client).await;

    let roles = login_roles_of(&client, name).await;
    if !roles.is_empty() {
        let label = if has_rules { "NOTE:" } else { "WARNING:" };
        print_labeled_error(
            label,
            &format!(
                "these login roles, and their unexpired tokens, also have this policy: {}",
                roles.join(", ")
            ),
        );
    }

    let output = Output::detect();
    let shown = directory.to_string_lossy();
    if args.json {
        let report = json!({
            "policy": name,
            "identity": identity.as_str(),
            "allow": wanted.rules.allow.0,
            "directory": shown,
            "granted": is_granted,
            "changes": changes,
            "login_roles": roles,
        });
        output.print_json(&report, true)?;
    } else if is_granted {
        let is_first = credentials.is_new && policy.is_none();
        output.print(&grant.summary(&wanted, (!is_first).then_some(&changes), directory))?;
        if credentials.sidecar.is_some() {
            output.print(&sidecar::next_steps(
                &shown,
                credentials.is_new && !is_first,
            ))?;
        }
    } else {
        output.print(&grant.configuration(&wanted.rules))?;
    }

    if !is_granted && connect::dev_trust::has_used_development_key() {
        let message = "the development server admits only its admin; for a server with policies, \
                       run 'kes init'";
        return Err(Failure::Refused(message.to_owned()));
    }
    is_granted.then_some(()).ok_or_else(|| {
        Failure::Refused(format!(
            "the credentials are in '{shown}', but have no access yet: a server without a cluster \
             has its policies in its configuration. Add this policy there, and run 'kes reload'"
        ))
    })
}

/// What the application has after the command.
struct Wanted {
    /// The preset of the rules. An unchanged custom policy counts as `encrypt`.
    preset: Preset,
    rules: WritePolicyRequest,
    /// MinIO's default key, or `None` if the application is no object store.
    default_key: Option<String>,
}

impl Wanted {
    /// Completes the `given` preset, `keys` and `kv` patterns from the existing `policy` and
    /// `environment`, or returns a usage error.
    fn new<'a>(
        given: Option<Preset>,
        mut keys: Vec<&'a str>,
        mut kv: Vec<&'a str>,
        policy: Option<&'a PolicyResponse>,
        environment: Option<&WrittenEnvironment>,
    ) -> Result<Self, &'static str> {
        let object_store = environment
            .filter(|file| file.is_for_object_store())
            .map(|_| Preset::ObjectStore);
        let unchanged = policy.filter(|_| given.is_none() && keys.is_empty() && kv.is_empty());
        let preset = match (
            given.or(policy.and_then(Preset::of)).or(object_store),
            policy,
        ) {
            (Some(preset), _) => preset,
            (None, Some(custom)) if unchanged.is_none() => Preset::underlying(custom)?,
            (None, _) => Preset::Encrypt,
        };

        if keys.is_empty() && preset != Preset::Monitor {
            keys = policy.map(preset::keys_of).unwrap_or_default();
        }

        // Only '--kv' activates rules that no admin has confirmed.
        if kv.is_empty() && preset != Preset::Monitor {
            let active = policy.filter(|policy| !policy.kv_rules_inactive);
            kv = active.map(secrets::patterns_of).unwrap_or_default();
        }

        if let Some(policy) = policy.filter(|_| given.is_none() && unchanged.is_none()) {
            check_patterns_are_known(policy, &keys, &kv)?;
        }

        let is_only_for_kv = !kv.is_empty() && preset == Preset::Encrypt;
        let (mut allow, deny) = match (unchanged, preset, keys.is_empty() && !is_only_for_kv) {
            (Some(policy), ..) => (policy.allow.clone(), policy.deny.clone()),
            (None, Preset::Monitor, false) => {
                return Err(
                    "the preset 'monitor' uses no keys; leave out '--keys', or choose another \
                     '--preset'",
                );
            }
            (None, Preset::Encrypt | Preset::Sign | Preset::ObjectStore | Preset::RustFs, true) => {
                return Err(
                    "no keys specified; use '--keys' with the application's '--preset', or \
                     '--preset admin' or '--preset monitor'",
                );
            }
            (None, Preset::RustFs, _) if kv.is_empty() => {
                return Err("RustFS also needs secrets, usually --kv 'secret/rustfs/*'");
            }
            (None, ..) => (preset.allowed_paths(&keys, &kv), Patterns::default()),
        };

        // Another identity of the application may have a sidecar.
        if let Some(policy) = policy.filter(|policy| Preset::of(policy) == Some(preset)) {
            allow.0.extend(policy.allow.0.get(SIDECAR_RULE).cloned());
        }

        let recorded = policy.and_then(|policy| preset::recorded_default_key(&policy.allow));
        if preset == Preset::ObjectStore {
            allow.0.extend(recorded.map(preset::default_key_rule));
        }

        // Only '--preset' removes the variables of MinIO, whatever has happened to the policy.
        let default_key =
            (given.or(object_store).unwrap_or(preset) == Preset::ObjectStore).then(|| {
                let kept = environment.and_then(WrittenEnvironment::default_key);
                kept.or(recorded).map_or_else(
                    || preset::default_key(keys.first().unwrap_or(&"*")),
                    str::to_owned,
                )
            });

        Ok(Self {
            preset,
            rules: WritePolicyRequest { allow, deny },
            default_key,
        })
    }

    /// Makes `key` MinIO's default key, or returns a usage error.
    fn set_default_key(&mut self, key: &str) -> Result<(), String> {
        if self.default_key.is_none() {
            return Err("'--default-key' needs the preset 'object-store'".to_owned());
        }
        if !self.allows_key(key) {
            return Err(format!(
                "the policy does not allow the default key '{key}'; add it to '--keys'"
            ));
        }

        self.default_key = Some(key.to_owned());
        Ok(())
    }

    fn allows_key(&self, key: &str) -> bool {
        self.allows(&format!("{}{key}", routes::KEY_GENERATE))
    }

    fn allows(&self, path: &str) -> bool {
        Policy::new(self.rules.allow.0.clone(), self.rules.deny.0.clone()).allows(path)
    }

    /// Adds the rule that a sidecar needs, or returns a usage error if none can serve the
    /// application.
    fn add_sidecar(&mut self) -> Result<(), &'static str> {
        let has_secrets = self
            .rules
            .allow
            .0
            .iter()
            .any(|rule| rule.starts_with(SECRET_RIGHTS_PATH));
        if self.default_key.is_none() && (self.preset != Preset::Encrypt || has_secrets) {
            return Err(
                "a sidecar needs the preset 'object-store' or 'encrypt', or a custom policy, and \
                 serves no KV; '--no-sidecar' removes an existing one",
            );
        }
        sidecar::allow_health_check(&mut self.rules)
    }

    fn warn_if_default_key_is_denied(&self) {
        if let Some(key) = &self.default_key
            && !self.allows_key(key)
        {
            print_labeled_error(
                "WARNING:",
                &format!(
                    "the policy does not allow MinIO's default key '{key}'. If MinIO has ever run \
                     with that key, add the key to '--keys', and restart MinIO, whose settings \
                     need it. Only a new MinIO can have another '--default-key'"
                ),
            );
        }
    }

    fn warn_if_probe_key_is_denied(&self) {
        const KEY: &str = "rustfs-internal-kms-probe";

        if self.preset == Preset::RustFs && !self.allows(&format!("{}{KEY}", routes::KEY_CREATE)) {
            let warning = format!("the health check of RustFS needs '{KEY}'; add it to '--keys'");
            print_labeled_error("WARNING:", &warning);
        }
    }

    /// Warns if this shell has another default key. `env` keeps that one, but `service.env`
    /// doesn't.
    fn warn_if_default_key_is_overridden(&self) {
        let own = std::env::var(DEFAULT_KEY).unwrap_or_default();
        if let Some(key) = self
            .default_key
            .as_ref()
            .filter(|key| !own.is_empty() && **key != own)
        {
            let warning = format!(
                "this shell has {DEFAULT_KEY}={own}, but 'service.env' and '--protect' use \
                 '{key}'. If MinIO runs with '{own}', repeat this command with \
                 '--default-key {own}'"
            );
            print_labeled_error("WARNING:", &warning);
        }
    }

    /// Warns if the rules allow encrypting with a signing key, or signing with an encryption key.
    /// Skips patterns and missing keys.
    async fn warn_of_wrong_purposes(&self, client: &Client) {
        let purposes = [
            (
                routes::KEY_GENERATE,
                false,
                "a signing key, which needs '--preset sign'",
            ),
            (
                routes::KEY_SIGN,
                true,
                "an encryption key, which cannot sign",
            ),
        ];

        for (route, signs, problem) in purposes {
            let names = self
                .rules
                .allow
                .0
                .iter()
                .filter_map(|rule| rule.strip_prefix(route));
            for name in names.filter(|name| !name.contains('*')) {
                if let Ok(key) = client.describe_key_with_versions(name).await
                    && SigningKeyType::parse(&key.algorithm).is_some() != signs
                {
                    print_labeled_error("WARNING:", &format!("{} is {problem}", quote(name)));
                }
            }
        }
    }
}

/// Returns a usage error if the edited `policy` has rules for keys or for secrets, but the patterns
/// `keys` or `kv` that would keep them are unknown.
fn check_patterns_are_known(
    policy: &PolicyResponse,
    keys: &[&str],
    kv: &[&str],
) -> Result<(), &'static str> {
    let has_rules = |path| policy.allow.0.iter().any(|rule| rule.starts_with(path));
    let loses_keys = keys.is_empty() && has_rules(routes::KEY_PREFIX);
    let loses_secrets = kv.is_empty() && has_rules(SECRET_RIGHTS_PATH) && !policy.kv_rules_inactive;

    match loses_keys || loses_secrets {
        true => {
            Err("the policy has custom rules; name its '--preset', with all '--keys' and '--kv'")
        }
        false => Ok(()),
    }
}

/// Returns the `items` as indented lines.
fn indented<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    items
        .into_iter()
        .map(|item| format!("    {}\n", escape_for_display(item)))
        .collect()
}

/// The access that one identity is about to get.
struct Grant<'a> {
    client: &'a Client,
    /// Name of the application and of its policy.
    name: &'a str,
    identity: &'a str,
    /// Start of all error messages.
    context: String,
}

impl Grant<'_> {
    /// Describes how `rules` differ from the existing `policy`. Fails if they would replace other
    /// rules, unless `args` has `--force`.
    fn rule_changes(
        &self,
        policy: Option<&PolicyResponse>,
        rules: &WritePolicyRequest,
        args: &GrantArgs,
    ) -> Result<Vec<String>, Failure> {
        let Some(policy) = policy else {
            return Ok(vec!["created the policy".to_owned()]);
        };

        let differences = [
            ("new rule", &rules.allow, &policy.allow),
            ("removed rule", &policy.allow, &rules.allow),
            ("removed 'deny' rule", &policy.deny, &rules.deny),
        ];
        let mut changes = Vec::from_iter(differences.iter().flat_map(|(kind, one, other)| {
            one.0
                .difference(&other.0)
                .map(move |rule| format!("{kind} {rule}"))
        }));

        if policy.kv_rules_inactive && !args.kv.is_empty() {
            changes.push("activated the KV rules, for all identities of the policy".to_owned());
        }

        let adds_only_sidecar = (args.sidecar || args.sidecar_port.is_some())
            && changes.len() == 1
            && rules.allow.0.difference(&policy.allow.0).eq([SIDECAR_RULE]);
        match changes.is_empty() || adds_only_sidecar || args.force {
            true => Ok(changes),
            false => Err(self.refused(&format!(
                "a policy of this name has other rules; see 'kes policy show {}'. Use '--force' to \
                 replace them, with these changes:\n{}",
                self.name,
                indented(&changes).trim_end()
            ))),
        }
    }

    /// Writes the `rules`, if any, and assigns the policy. Returns `false` if the server has no
    /// cluster and needs a change.
    async fn change_server(
        &self,
        rules: Option<&WritePolicyRequest>,
        is_assigned: bool,
    ) -> Result<bool, Failure> {
        let changed = async {
            if let Some(rules) = rules {
                self.client.write_policy(self.name, rules).await?;
            }
            match is_assigned {
                true => Ok(()),
                false => self.client.assign_policy(self.name, self.identity).await,
            }
        };

        match changed.await {
            Err(ClientError::NotClustered) => Ok(false),
            changed => changed.map(|()| true).or_failure(&self.context),
        }
    }

    /// Returns the result for people. `changes` is `None` for a new application.
    fn summary(&self, wanted: &Wanted, changes: Option<&[String]>, directory: &Path) -> String {
        let changes = match changes {
            None => "",
            Some([]) => "Nothing has changed.\n",
            Some(changes) if wanted.default_key.is_some() => &format!(
                "Changes; restart the object store if its files or its access have changed:\n\n\
                 {}\n",
                indented(changes)
            ),
            Some(changes) => &format!(
                "Changes; restart the application if its files have changed:\n\n{}\n",
                indented(changes)
            ),
        };

        let denied = (!wanted.rules.deny.is_empty())
            .then(|| format!("It denies:\n\n{}\n", indented(&wanted.rules.deny.0)));
        let default_key = wanted.default_key.as_ref().map(|key| {
            format!(
                "MinIO's default key is '{key}'.\n\
                 Give each bucket its own encryption rule, so that it never gets plain \
                 text:\n\n    \
                 mc encrypt set sse-kms {key} ALIAS/BUCKET\n\n"
            )
        });

        format!(
            "Identity {} has the policy {}, which allows:\n\n{}\n\
             {}{changes}Keep its credentials secret. A service reads them from 'service.env'. Load \
             them into a shell with:\n\n    . {}\n",
            self.identity,
            quote(self.name),
            indented(&wanted.rules.allow.0),
            String::from_iter(denied.into_iter().chain(default_key)),
            shell_word(&directory.join("env").to_string_lossy())
        )
    }

    /// Returns whether the identity in `directory` has the policy. Fails if it has other rights, or
    /// may have been revoked.
    async fn is_assigned(&self, directory: &Path, reuse: bool) -> Result<bool, Failure> {
        let directory = directory.display();
        match self.client.describe_identity(self.identity).await {
            Ok(known) if known.policy == self.name => Ok(true),
            Ok(known) => {
                let owner = if known.policy.is_empty() {
                    "the admin"
                } else {
                    &quote(&known.policy)
                };
                Err(self.refused(&format!(
                    "'{directory}' has the credentials of {owner}; choose another directory with \
                     '--out'"
                )))
            }
            Err(error) if error.is_api(404, IDENTITY_NOT_FOUND) => {
                // A server without a cluster gets no assignment from this command, so nothing can
                // be revived there.
                match reuse
                    || matches!(
                        self.client.cluster_status().await,
                        Err(ClientError::NotClustered)
                    ) {
                    true => Ok(false),
                    false => Err(self.refused(&format!(
                        "the API key in '{directory}' was revoked, or is for another cluster. For \
                         a new API key, delete the directory or choose another one with '--out'. \
                         To give this one access, use '--reuse'"
                    ))),
                }
            }
            Err(error) => Err(error).or_failure(&self.context),
        }
    }

    /// Returns the policy as a section of a server's configuration.
    fn configuration(&self, rules: &WritePolicyRequest) -> String {
        let allow = String::from_iter(rules.allow.0.iter().map(|path| format!("    - {path}\n")));
        format!(
            "policy:\n  {}:\n    allow:\n{allow}    identities:\n    - {}\n",
            self.name,
            quote(self.identity)
        )
    }

    fn refused(&self, problem: &str) -> Failure {
        Failure::Refused(format!("{}{problem}", self.context))
    }
}
