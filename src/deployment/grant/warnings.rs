//! Warns of rights that won't serve the application.

use keswick_access::authz::policy::Policy;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_crypto::signing::SigningKeyType;
use keswick_wire::policy::PolicyResponse;
use keswick_wire::routes;

use super::wanted::Wanted;
use crate::environment_file::DEFAULT_KEY;
use keswick_application_rights::default_keys;
use keswick_application_rights::preset::{Preset, RUSTFS_PROBE_KEY};
use keswick_client::unchecked::Notice;
use keswick_client::unchecked::Unchecked;

impl Wanted {
    /// Warns of keys that the application needs, but that are denied, overridden in the shell, or
    /// of the wrong type. `shell_key` is the default key in the user's shell, and may be empty.
    pub async fn warn_of_keys(&self, client: &Client, shell_key: &str, notify: fn(Notice)) {
        self.warn_if_default_key_is_denied(notify);
        self.warn_if_default_key_is_overridden(shell_key, notify);
        self.warn_if_probe_key_is_denied(notify);
        self.warn_of_wrong_purposes(client, notify).await;
    }

    /// Warns if the new rules forbid an object store to decrypt with an existing key that its
    /// `current` policy allows.
    pub async fn warn_of_withdrawn_keys(
        &self,
        client: &Client,
        current: &PolicyResponse,
        notify: fn(Notice),
    ) {
        if !self.may_be_minio() || current.allow.0.is_subset(&self.rules.allow.0) {
            return;
        }

        let current = Policy::new(current.allow.0.clone(), current.deny.0.clone());
        let is_withdrawn = |name: &&String| {
            let path = [routes::KEY_DECRYPT, name].concat();
            current.allows(&path) && !self.allows(&path)
        };

        let names = client.list_keys("*").await.map_err(|error| {
            notify(Unchecked::from(error).notice("whether MinIO loses existing keys"));
        });
        if let Some(name) = names.iter().flatten().find(is_withdrawn) {
            let warning = format!(
                "with these rules, MinIO cannot read the objects of existing keys such as \
                 '{name}'. If one was ever its default key, MinIO also loses its settings, and may \
                 store plain text; keep such keys in '--keys'"
            );
            notify(Notice::Warning(warning));
        }
    }

    fn warn_if_default_key_is_denied(&self, notify: fn(Notice)) {
        if let Some(key) = &self.default_key
            && !self.allows_key(key)
        {
            notify(Notice::Warning(format!(
                "the policy does not allow MinIO's default key '{key}'. If MinIO has ever run \
                     with that key, {}, and restart MinIO, whose settings need it. Only a new \
                     MinIO can have another '--default-key'",
                self.advice_for_denied_key()
            )));
        }
    }

    /// Warns if RustFS may not create the key with which it checks the health of its key server.
    fn warn_if_probe_key_is_denied(&self, notify: fn(Notice)) {
        let create = [routes::KEY_CREATE, RUSTFS_PROBE_KEY].concat();
        if self.preset == Preset::RustFs && !self.allows(&create) {
            let warning = format!(
                "the health check of RustFS needs '{RUSTFS_PROBE_KEY}'; add it to '--keys'"
            );
            notify(Notice::Warning(warning));
        }
    }

    /// Warns if the user's shell sets MinIO's default key to another key than the wanted one.
    /// Loading the file `env` keeps the shell's value, whereas `service.env` has the wanted key.
    fn warn_if_default_key_is_overridden(&self, shell_key: &str, notify: fn(Notice)) {
        if let Some(key) = &self.default_key
            && !shell_key.is_empty()
            && *key != shell_key
        {
            let warning = format!(
                "this shell has {DEFAULT_KEY}={shell_key}, but 'service.env' and the policy use \
                 '{key}'. If MinIO runs with '{shell_key}', repeat this command with \
                 '--default-key {shell_key}'"
            );
            notify(Notice::Warning(warning));
        }
    }

    /// Warns if the rules allow encrypting with a signing key, or signing with an encryption key.
    /// Skips patterns and missing keys.
    async fn warn_of_wrong_purposes(&self, client: &Client, notify: fn(Notice)) {
        for name in self.keys_named_for(routes::KEY_GENERATE) {
            if purpose_of(client, name, notify).await == Some(KeyPurpose::Signing) {
                let name = quote(name);
                let warning = format!("{name} is a signing key, which needs '--preset sign'");
                notify(Notice::Warning(warning));
            }
        }

        for name in self.keys_named_for(routes::KEY_SIGN) {
            if purpose_of(client, name, notify).await == Some(KeyPurpose::Encryption) {
                let warning = format!("{} is an encryption key, which cannot sign", quote(name));
                notify(Notice::Warning(warning));
            }
        }
    }

    /// Returns the keys for which a rule without a wildcard allows `route`.
    fn keys_named_for(&self, route: &str) -> Vec<&str> {
        self.rules
            .allow
            .0
            .iter()
            .filter_map(|rule| rule.strip_prefix(route))
            .filter(|name| !name.contains('*'))
            .collect()
    }
}

#[derive(PartialEq)]
enum KeyPurpose {
    Encryption,
    Signing,
}

/// Looks up what the key `name` is for. Returns `None` if the key doesn't exist, or after reporting
/// a failed lookup.
async fn purpose_of(client: &Client, name: &str, notify: fn(Notice)) -> Option<KeyPurpose> {
    let question = format!("the type of the key {}", quote(name));
    let key = default_keys::existing_key(client, name)
        .await
        .map_err(|error| notify(Unchecked::from(error).notice(&question)))
        .ok()??;
    if SigningKeyType::parse(&key.algorithm).is_some() {
        Some(KeyPurpose::Signing)
    } else {
        Some(KeyPurpose::Encryption)
    }
}
