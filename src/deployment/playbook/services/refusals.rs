//! Checks all of MinIO's hosts before a playbook changes any of them. Each refusal says what is
//! wrong, and what the operator can do.

use std::path::Path;

use keswick_base::os::files;
use keswick_base::secret::{Key256, SecretBytes, SecretString};
use keswick_base::text::{base64, decoding};
use keswick_crypto::cipher::{Cipher, RANDOM_BYTES, SecretKey};
use keswick_crypto::random;
use serde::Deserialize;

use super::access::Access;
use super::grants::ClusterFacts;
use super::minio::{DEFAULTS_FILE, Minio, Variables, key_variables, uses_installed_files};
use super::{Inventory, Stage, volumes};
use crate::environment_file::{DEFAULT_KEY, VariableSet};
use crate::playbook::host::SecretText;
use crate::playbook::plan::is_package;
use crate::written_environment::WrittenEnvironment;

const STATIC_KEY: &str = "MINIO_KMS_SECRET_KEY";
const STATIC_KEY_FILE: &str = "MINIO_KMS_SECRET_KEY_FILE";

const BY_HAND: &str = "Or remove the group 'kes_store' from the inventory, and connect MinIO as in \
                       deploy/sidecar.md";

/// MinIO's hosts, which may be changed if the cluster passes the `proofs`.
pub(super) struct Allowed<'a> {
    pub(super) hosts: Vec<Minio<'a>>,
    pub(super) access: Access,
    pub(super) proofs: Vec<KeyProof>,
}

/// A ciphertext of MinIO's present key. If the cluster decrypts it, it has that key.
#[derive(PartialEq)]
pub(super) struct KeyProof {
    /// Name of the key.
    pub(super) key: String,
    pub(super) ciphertext: Vec<u8>,
    pub(super) plaintext: SecretBytes,
    /// What the operator reads if the cluster fails the proof.
    pub(super) refusal: String,
}

/// Checks that MinIO's hosts may get the credentials of `access`, whose error says why there are
/// no credentials.
pub(super) fn check<'a>(
    inventory: &'a Inventory<'_>,
    cluster: &ClusterFacts,
    access: Result<Access, String>,
) -> Result<Allowed<'a>, String> {
    let request = inventory.request;
    let hosts = inspect_all(inventory)?;
    let access = access?;

    let mut proofs = Vec::new();
    for host in &hosts {
        if !host.report.has("package") && !is_package(&request.package) {
            return Err(format!(
                "{} needs the .deb or .rpm package. Add '-e kes_package=FILE'",
                host.name
            ));
        }
        for environment in host.running().into_iter().chain([host.configured()]) {
            let variables = key_variables(&environment);
            for proof in check_key(host, &variables, &access, &request.old_data_key)? {
                // All hosts have the same key, unless their files differ.
                if !proofs.contains(&proof) {
                    proofs.push(proof);
                }
            }
        }
        check_result(host, &access)?;
    }

    if request.may_restart {
        check_restart(inventory, cluster, &hosts, &access)?;
    }
    Ok(Allowed {
        hosts,
        access,
        proofs,
    })
}

/// Returns MinIO's service on each host, after the checks that need no credentials.
pub(super) fn inspect_all<'a>(inventory: &'a Inventory<'_>) -> Result<Vec<Minio<'a>>, String> {
    if let Some(host) = inventory.store.failed.first() {
        return Err(format!(
            "{host} is unreachable, has failed, or is left out by '--limit'. Correct that. To \
             update only the other hosts' sidecars, add '-e kes_dead_hosts={host}'"
        ));
    }

    let mut hosts = Vec::new();
    for (name, report) in &inventory.store.working {
        let host = Minio::find(name, report).ok_or_else(|| {
            format!(
                "{name} must have one systemd service 'minio' or 'silo' that runs or is enabled. \
                 {BY_HAND}"
            )
        })?;
        check_plain_service(&host)?;
        hosts.push(host);
    }

    check_all_are_listed(&hosts, inventory.request.store.len())?;
    check_equal_variables(&hosts)?;
    Ok(hosts)
}

/// Checks that the playbook sees all variables and servers of MinIO, and knows its kind of key.
fn check_plain_service(host: &Minio<'_>) -> Result<(), String> {
    let (name, unit) = (host.name, host.unit);
    let environments = [host.running().unwrap_or_default(), host.configured()];
    let unknown_variable = environments
        .iter()
        .flat_map(|environment| key_variables(environment).into_keys())
        .find(|name| !name.starts_with("MINIO_KMS_KES_") && !name.starts_with(STATIC_KEY));
    let has_relative_config_file = environments[1]
        .value("MINIO_CONFIG_ENV_FILE")
        .is_some_and(|path| !path.is_empty() && !path.starts_with('/'));
    let is_config_flag = |word: &String| word.split('=').next() == Some("--config");

    let problem = if let Some(variable) = unknown_variable {
        return Err(format!(
            "MinIO on {name} has {variable}, and Keswick cannot take over the keys of that \
             server. Copy the objects to a new MinIO that uses this cluster"
        ));
    } else if !host.is_started_directly() {
        format!("starts a script or a container. Let {unit}.service start MinIO itself")
    } else if !host.environment_files().contains(&DEFAULTS_FILE) {
        format!("does not read {DEFAULTS_FILE}. Add that file to its unit as an EnvironmentFile")
    } else if has_relative_config_file {
        "has a relative path in MINIO_CONFIG_ENV_FILE. Make it absolute".to_owned()
    } else if !key_variables(&host.config_file()).is_empty() {
        format!("has KMS variables in MINIO_CONFIG_ENV_FILE. Move them to {DEFAULTS_FILE}")
    } else if host.arguments().iter().any(is_config_flag) {
        "names its servers in the file of '--config'. Name them in MINIO_VOLUMES".to_owned()
    } else {
        return Ok(());
    };
    Err(format!(
        "the service '{unit}' on {name} {problem}. {BY_HAND}"
    ))
}

/// Checks that the `hosts` are one MinIO, which has as many servers as the inventory has `listed`.
fn check_all_are_listed(hosts: &[Minio<'_>], listed: usize) -> Result<(), String> {
    let servers_of = |host: &Minio<'_>| volumes::servers(&host.arguments());
    for host in hosts {
        let servers = servers_of(host);
        let count = servers.len().max(1);
        let problem = if count != listed {
            format!("names {count} servers, but the group 'kes_store' has {listed} hosts")
        } else if servers != servers_of(&hosts[0]) {
            format!("differs from that on {}", hosts[0].name)
        } else {
            continue;
        };
        return Err(format!(
            "MINIO_VOLUMES on {} {problem}. List all hosts of one MinIO in that group of the \
             inventory, and no others",
            host.name
        ));
    }
    Ok(())
}

/// Checks that the hosts have equal key variables, apart from those that an earlier run has
/// switched.
fn check_equal_variables(hosts: &[Minio<'_>]) -> Result<(), String> {
    let mut others = hosts.iter().filter(|host| !host.is_switched());
    let Some(first) = others.next() else {
        return Ok(());
    };

    let expected = first.configured();
    match others.find(|host| key_variables(&host.configured()) != key_variables(&expected)) {
        Some(host) => Err(format!(
            "the variables MINIO_KMS_… on {} differ from those on {}. Give all hosts those with \
             which MinIO has written its data",
            host.name, first.name
        )),
        None => Ok(()),
    }
}

/// Checks that the default key keeps its name. Returns what the cluster must decrypt to prove that
/// it has the key of `variables`.
fn check_key(
    host: &Minio<'_>,
    variables: &Variables<'_>,
    access: &Access,
    old_data_key: &Path,
) -> Result<Vec<KeyProof>, String> {
    let wanted = access.variables();
    let key = wanted.default_key().unwrap_or_default();
    let check_name = |present: &str| {
        if present == key {
            return Ok(());
        }
        Err(format!(
            "MinIO on {} has the default key '{present}', but 'minio-access' has '{key}'. Repeat \
             'kes access grant minio' with '--default-key {present}', and with that key in \
             '--keys'",
            host.name
        ))
    };

    let mut proofs = Vec::new();
    if let Some(value) = static_key(host, variables)? {
        let (name, secret) = value.expose().trim().split_once(':').unwrap_or_default();
        proofs.push(static_key_proof(host, key, secret)?);
        check_name(name)?;
    }
    if let Some(present) = variables.get(DEFAULT_KEY) {
        check_name(present)?;
    }

    let [endpoint, _, api_key] = VariableSet::Minio.names();
    let is_this_cluster = match variables.get(api_key) {
        Some(value) if Some(*value) == wanted.value(api_key) => true,
        _ if uses_installed_files(variables) => !access.is_foreign_to(&host.installed),
        // The sidecar's endpoint alone is half of the settings.
        _ => variables.len() == 1 && variables.get(endpoint).copied() == wanted.value(endpoint),
    };
    if variables.contains_key(endpoint) && !is_this_cluster {
        proofs.push(old_data_key_proof(key, old_data_key)?);
    }
    Ok(proofs)
}

/// Returns the value `NAME:KEY` of MinIO's static key, or `None` if `variables` have none.
fn static_key(host: &Minio<'_>, variables: &Variables<'_>) -> Result<Option<SecretString>, String> {
    let Some(path) = variables.get(STATIC_KEY_FILE) else {
        let value = variables.get(STATIC_KEY);
        return Ok(value.map(|value| SecretString::new((*value).to_owned())));
    };
    match host.report.files.get(*path) {
        Some(content) => Ok(Some(WrittenEnvironment::join([content]).0)),
        None => Err(format!(
            "{STATIC_KEY_FILE} on {} is not the absolute path of a file. Correct it, and restart \
             MinIO",
            host.name
        )),
    }
}

/// Encrypts a data key with the static key `secret`, which is base64. A data key of the cluster
/// would be no proof after a rotation, because the static key is only the first version.
fn static_key_proof(host: &Minio<'_>, key: &str, secret: &str) -> Result<KeyProof, String> {
    let invalid = || {
        format!(
            "the static key on {} is not NAME:KEY. Correct it",
            host.name
        )
    };
    let secret = SecretBytes::new(base64::decode(secret.as_bytes()).map_err(|_| invalid())?);
    let secret = Key256::from_slice(secret.expose()).ok_or_else(invalid)?;

    let random = random::array::<RANDOM_BYTES>().map_err(|error| error.to_string())?;
    let ciphertext = SecretKey::new(Cipher::Aes256, secret).seal(&random, &random, &[]);
    Ok(KeyProof {
        key: key.to_owned(),
        ciphertext: ciphertext.map_err(|error| error.to_string())?,
        plaintext: random.to_vec().into(),
        refusal: format!(
            "the cluster's key '{key}' is not the static key on {}, so MinIO could not read its \
             data. Import the static key; see deploy/from-static-key.md",
            host.name
        ),
    })
}

/// Output of `kes key dek`.
#[derive(Deserialize)]
struct DataKeyFile {
    plaintext: SecretText,
    ciphertext: String,
}

/// Reads the data key at `path`, which MinIO's former key server has made with `key`.
fn old_data_key_proof(key: &str, path: &Path) -> Result<KeyProof, String> {
    let advice = format!(
        "With that server, run 'kes key dek {key} >dek.json', and add '-e \
         kes_old_data_key=dek.json'; see guide/from-minio-kes.md"
    );
    if path.as_os_str().is_empty() {
        return Err(format!(
            "MinIO uses another KES, and the cluster must prove that it has the same key. {advice}"
        ));
    }

    let content = files::read(path).map_err(|error| format!("{error}. {advice}"))?;
    let decode = |text: &str| base64::decode(text.as_bytes()).ok();
    // Don't report the parser's error, which may quote the data key.
    let (plaintext, ciphertext) = serde_json::from_slice(&decoding::utf8(content.expose()))
        .ok()
        .and_then(|file: DataKeyFile| decode(&file.plaintext.0).zip(decode(&file.ciphertext)))
        .ok_or_else(|| format!("'{}' is not a data key. {advice}", path.display()))?;
    Ok(KeyProof {
        key: key.to_owned(),
        ciphertext,
        plaintext: plaintext.into(),
        refusal: format!(
            "the cluster's key '{key}' does not decrypt '{}', so MinIO could not read its data. \
             Give the cluster the keystore of MinIO's KES; see guide/from-minio-kes.md",
            path.display()
        ),
    })
}

/// Checks that MinIO will get exactly the key variables of `access`, and lose no other variable.
fn check_result(host: &Minio<'_>, access: &Access) -> Result<(), String> {
    let (wanted, planned) = (access.variables(), host.planned(access));
    let expected = key_variables(&wanted);
    if let Some((variable, _)) = key_variables(&planned)
        .into_iter()
        .find(|(name, value)| expected.get(name) != Some(value) && !value.is_empty())
    {
        return Err(format!(
            "{variable} on {} is set in the unit '{}' or in another file. Move it to \
             {DEFAULTS_FILE}, where the playbook can replace it",
            host.name, host.unit
        ));
    }

    let installed = host.installed.variables();
    let is_lost = |(name, value): &(&str, &str)| {
        !name.contains("KES_") && wanted.value(name).is_none() && planned.value(name) != Some(value)
    };
    match installed.values().into_iter().find(is_lost) {
        Some((variable, _)) => Err(format!(
            "service.env on {} has {variable}, which 'minio-access/service.env' lacks. Append the \
             line to that file, or delete it on the host",
            host.name
        )),
        None => Ok(()),
    }
}

/// Checks that MinIO may be restarted, if that is needed.
fn check_restart(
    inventory: &Inventory<'_>,
    cluster: &ClusterFacts,
    hosts: &[Minio<'_>],
    access: &Access,
) -> Result<(), String> {
    let request = inventory.request;
    if let Some(host) = hosts.iter().find(|host| host.lacks_settings(access)) {
        if let Some(dead) = inventory.store.dead.first() {
            return Err(format!(
                "MinIO's settings must change on all hosts at once. Repair {dead} first"
            ));
        }
        if request.stage == Stage::Restart && !request.is_check {
            return Err(format!(
                "the settings on {} have no effect. Look for a drop-in file that resets \
                 EnvironmentFile, with 'systemctl cat {}'",
                host.name, host.unit
            ));
        }
    }

    if let Some(problem) = &cluster.health_problem
        && hosts.iter().any(|host| host.needs_restart(access))
    {
        return Err(format!(
            "MinIO's restart needs a healthy cluster, but {problem}. Repair that node, or name it \
             in 'kes_dead_hosts'"
        ));
    }

    // After an interrupted switch, MinIO may be down until the other hosts follow.
    if hosts.iter().any(Minio::is_switched) {
        return Ok(());
    }
    let problem = match inventory.backup.unseen() {
        Some(host) => format!("Repair the backup job on {host}"),
        None if request.backup.is_empty() => {
            "Add a host to the inventory's group 'kes_backup'".to_owned()
        }
        None => return Ok(()),
    };
    Err(format!(
        "the backup must have the default key before MinIO uses it. {problem}"
    ))
}
