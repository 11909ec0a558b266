//! The section `transit.login`, whose [login mounts](keswick_login::Mount) let clients log in with
//! a JWT.
//!
//! The method of a mount is `kubernetes` or `jwt`. The binding of a role admits certain service
//! accounts for `kubernetes`, and certain claims for `jwt`.
//!
//! Unknown keys and empty conditions are errors here, because an ignored condition would admit more
//! clients.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use keswick_base::name::{is_valid_key_name, is_valid_name};
use keswick_login::{
    Binding, IssuerAccess, KeyLocation, Method, MountSettings, Patterns, Role, parse_url,
};

use crate::node::{Kind, Node};
use crate::reader::Reader;
use crate::section::Section;

/// Default lifetime of a token, in seconds.
const TTL_DEFAULT: u64 = 15 * 60;

/// Maximum lifetime of a token, in seconds. A single token can't be revoked.
const TTL_MAX: u64 = 24 * 3600;

/// Directory in which Kubernetes gives a pod its token and the CA of the API server.
const POD_CREDENTIALS: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Maximum number of segments in the name of a mount, which may be a path, as in Vault.
const MOUNT_SEGMENTS_MAX: usize = 4;

/// The name of a role is not a path.
const ROLE_SEGMENTS_MAX: usize = 1;

/// Mounts that the Vault API always has.
const BUILT_IN_MOUNTS: [&str; 3] = ["approle", "cert", "token"];

/// Reads the mounts below `transit`, by name. Errors are recorded in `reader`.
pub(crate) fn read(
    reader: &mut Reader<'_>,
    transit: &mut Section,
) -> BTreeMap<String, MountSettings> {
    read_entries(reader, transit, "login", MOUNT_SEGMENTS_MAX, read_mount)
}

fn read_mount(
    reader: &mut Reader<'_>,
    name: &str,
    mount: &mut Section,
) -> Result<MountSettings, String> {
    // The method defaults to the first segment of the name, as in `kubernetes/prod`.
    let method_name = read_optional(reader, mount, "method")
        .unwrap_or_else(|| name.split('/').next().unwrap_or(name).to_owned());
    let ca = reader.certificate_file(mount, "ca");
    let access = IssuerAccess {
        ca: (!ca.is_empty()).then(|| PathBuf::from(ca)),
        token_file: read_optional(reader, mount, "token_file").map(PathBuf::from),
    };

    let method = match method_name.as_str() {
        "kubernetes" => read_kubernetes(reader, mount, access),
        "jwt" => read_jwt(reader, mount, access),
        _ => {
            // Read the settings of both methods, so that they are not also reported as unknown.
            let _ = read_kubernetes(reader, mount, access.clone());
            let _ = read_jwt(reader, mount, access);
            Err("'method' must be 'kubernetes' or 'jwt'".to_owned())
        }
    };
    let roles = read_entries(
        reader,
        mount,
        "roles",
        ROLE_SEGMENTS_MAX,
        |reader, _, role| read_role(reader, role, &method_name),
    );

    // Fail only after all settings are read, because unread settings are reported as unknown.
    if BUILT_IN_MOUNTS.contains(&name) {
        return Err("another login method has this name".to_owned());
    }
    Ok(MountSettings {
        method: method?,
        roles,
    })
}

/// Reads each entry of the mapping `key` with `read_entry`, which gets the name and the settings of
/// the entry. A name may consist of up to `segments_max` segments that are separated by slashes.
fn read_entries<T>(
    reader: &mut Reader<'_>,
    parent: &mut Section,
    key: &'static str,
    segments_max: usize,
    read_entry: impl Fn(&mut Reader<'_>, &str, &mut Section) -> Result<T, String>,
) -> BTreeMap<String, T> {
    let mut entries = BTreeMap::new();
    let Some(mapping) = reader.subsection(parent, key) else {
        return entries;
    };

    for (name, node) in mapping.into_entries() {
        let path = format!("{}.{name}", parent.path_of(key));
        let mut section = reader
            .section_at(&node, &path)
            .unwrap_or_else(|| Section::new(&path));

        // With too many segments, the last part contains a slash and is therefore invalid.
        let has_valid_name = name.splitn(segments_max, '/').all(is_valid_key_name);
        match read_entry(reader, &name, &mut section) {
            Ok(entry) if has_valid_name => {
                entries.insert(name, entry);
            }
            Ok(_) => reader.record_error(
                node.at,
                format!(
                    "{path}: a name must have 1 to 80 letters, digits, '_', and inner '-' or '.'"
                ),
            ),
            Err(problem) => reader.record_error(node.at, format!("{path}: {problem}")),
        }

        for (at, text) in section.unknown_key_errors() {
            reader.record_error(at, text);
        }
    }

    entries
}

/// Reads a string. Returns `None` if it is missing or empty.
fn read_optional(
    reader: &mut Reader<'_>,
    section: &mut Section,
    key: &'static str,
) -> Option<String> {
    let text = reader.string(section, key);
    (!text.is_empty()).then_some(text)
}

fn read_kubernetes(
    reader: &mut Reader<'_>,
    mount: &mut Section,
    mut access: IssuerAccess,
) -> Result<Method, String> {
    let mut address = read_optional(reader, mount, "address");
    let variable = reader.environment();

    // Default to the pod's API server and credentials only if no address is set. Another API server
    // must not get the pod's token.
    if let (None, Some(host), Some(port)) = (
        &address,
        variable("KUBERNETES_SERVICE_HOST"),
        variable("KUBERNETES_SERVICE_PORT"),
    ) {
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };
        address = Some(format!("https://{host}:{port}"));

        access
            .ca
            .get_or_insert(Path::new(POD_CREDENTIALS).join("ca.crt"));
        access
            .token_file
            .get_or_insert(Path::new(POD_CREDENTIALS).join("token"));
    }

    let (Some(address), Some(_)) = (address, &access.token_file) else {
        return Err(
            "'address' and 'token_file' are required outside of a pod, and for another cluster"
                .to_owned(),
        );
    };
    let address = parse_url(&address).map_err(|problem| format!("'address' {problem}"))?;
    Ok(Method::Kubernetes { address, access })
}

fn read_jwt(
    reader: &mut Reader<'_>,
    mount: &mut Section,
    access: IssuerAccess,
) -> Result<Method, String> {
    let files = reader.strings(mount, "public_keys");
    let url = read_optional(reader, mount, "jwks_url");
    let issuer = read_optional(reader, mount, "issuer").ok_or("'issuer' is required")?;

    let keys = match (files.is_empty(), url) {
        (false, None) if access == IssuerAccess::default() => {
            KeyLocation::Files(files.into_iter().map(PathBuf::from).collect())
        }
        (false, _) => {
            return Err(
                "'public_keys' cannot be combined with 'jwks_url', 'ca' or 'token_file'".to_owned(),
            );
        }
        (true, Some(url)) => KeyLocation::KeySet(
            parse_url(&url).map_err(|problem| format!("'jwks_url' {problem}"))?,
            access,
        ),
        (true, None) => {
            let discovery_url = format!(
                "{}/.well-known/openid-configuration",
                issuer.trim_end_matches('/')
            );
            let url = parse_url(&discovery_url).map_err(|problem| {
                format!("without 'public_keys' or 'jwks_url', 'issuer' {problem}")
            })?;
            KeyLocation::Discovery(url, access)
        }
    };

    Ok(Method::Jwt { issuer, keys })
}

fn read_role(reader: &mut Reader<'_>, role: &mut Section, method: &str) -> Result<Role, String> {
    let binding = match method {
        "kubernetes" => read_service_accounts(reader, role),
        "jwt" => read_claims(reader, role),
        _ => {
            // Read both kinds of binding, so that their settings are not also reported as unknown.
            let _ = read_service_accounts(reader, role);
            let _ = read_claims(reader, role);
            Err("its mount has no valid 'method'".to_owned())
        }
    };
    let audience = read_optional(reader, role, "audience");
    let policy = reader.string(role, "policy");
    let ttl = reader.optional_duration(role, "ttl");
    let ttl = ttl.map_or(TTL_DEFAULT, |ttl| {
        ttl.to_std().unwrap_or_default().as_secs()
    });

    let binding = binding?;
    if method == "jwt" && audience.is_none() {
        return Err("'audience' is required".to_owned());
    }
    if !is_valid_name(&policy) {
        return Err("'policy' must be the name of a policy".to_owned());
    }
    if !(1..=TTL_MAX).contains(&ttl) {
        return Err("'ttl' must be between 1s and 24h".to_owned());
    }

    Ok(Role {
        audience,
        binding,
        policy,
        ttl,
    })
}

fn read_service_accounts(reader: &mut Reader<'_>, role: &mut Section) -> Result<Binding, String> {
    let (Some(namespaces), Some(names)) = (role.take("namespaces"), role.take("service_accounts"))
    else {
        return Err("the role binds nothing; set 'namespaces' and 'service_accounts'".to_owned());
    };

    let at = namespaces.at;
    let namespaces = read_patterns(reader, role, "namespaces", &namespaces)?;
    let names = read_patterns(reader, role, "service_accounts", &names)?;

    if namespaces.matches_all() && names.matches_all() {
        reader.warn(
            at,
            format!("'{}' admits every pod of the Kubernetes cluster", role.path),
        );
    }

    Ok(Binding::ServiceAccounts { namespaces, names })
}

fn read_claims(reader: &mut Reader<'_>, role: &mut Section) -> Result<Binding, String> {
    let subject = role.take("subject");
    let mut claims = BTreeMap::new();
    for (name, node) in reader
        .subsection(role, "claims")
        .into_iter()
        .flat_map(Section::into_entries)
    {
        let patterns = read_patterns(reader, role, &format!("claims.{name}"), &node)?;
        claims.insert(name, patterns);
    }

    // `subject` is short for `claims.sub`.
    if let Some(node) = subject {
        let patterns = read_patterns(reader, role, "subject", &node)?;
        if claims.contains_key("sub") {
            return Err("set either 'subject' or 'claims.sub'".to_owned());
        }
        claims.insert("sub".to_owned(), patterns);
    }

    // The claims `iss` and `aud` restrict nothing, because every client of a shared issuer can get
    // a JWT with that issuer and any audience. A name with a leading slash is a JSON pointer.
    let is_restrictive = |(name, patterns): (&String, &Patterns)| {
        !matches!(name.trim_start_matches('/'), "iss" | "aud") && !patterns.matches_all()
    };
    if !claims.iter().any(is_restrictive) {
        return Err(
            "the role binds nothing; set 'subject' or 'claims' to values that only your clients \
             have"
                .to_owned(),
        );
    }
    Ok(Binding::Claims(claims))
}

/// Returns why the value `text` of the condition `key` is unlikely to match any JWT, or `None` if
/// it may match.
fn pattern_problem(key: &str, text: &str, is_in_list: bool) -> Option<&'static str> {
    let is_account = matches!(key, "namespaces" | "service_accounts");
    let is_name_char = |char| matches!(char, 'a'..='z' | '0'..='9' | '-' | '.' | '*');
    // A claim can contain a comma, and inside a list the comma is probably intended. A name in
    // Kubernetes never contains one.
    let is_comma_plausible = is_in_list && !is_account;

    if text.contains(',') && !is_comma_plausible {
        Some("which counts as one value with a comma; write a list, such as [a, b]")
    } else if is_account && !text.chars().all(is_name_char) {
        Some("which no name in Kubernetes can match")
    } else if matches!(text, "True" | "TRUE" | "False" | "FALSE") {
        Some("which does not match a boolean claim; write it in lower case")
    } else {
        (text.trim() != text).then_some("which begins or ends with white space")
    }
}

/// Reads one pattern or a list of patterns from `node`, which is the setting `key` of `role`.
fn read_patterns(
    reader: &mut Reader<'_>,
    role: &Section,
    key: &str,
    node: &Rc<Node>,
) -> Result<Patterns, String> {
    let items = match &node.kind {
        Kind::Sequence(items) if !items.is_empty() => items.as_slice(),
        Kind::Sequence(_) => return Err(format!("'{key}' is empty")),
        _ => std::slice::from_ref(node),
    };

    let is_in_list = matches!(node.kind, Kind::Sequence(_));
    let mut patterns = Patterns::default();
    for item in items {
        let text = reader.text(item);
        if text.is_empty() || text.trim_suffix('*').contains('*') {
            return Err(format!(
                "a value of '{key}' is empty, or has a '*' before its end"
            ));
        }

        if let Some(problem) = pattern_problem(key, &text, is_in_list) {
            reader.warn(
                item.at,
                format!("'{}' has the value '{text}', {problem}", role.path_of(key)),
            );
        }

        reader.listing.add_text(&role.path_of(key), &text);
        patterns.0.insert(text);
    }

    Ok(patterns)
}

#[cfg(test)]
mod tests {
    use crate::parse;

    #[test]
    fn another_api_server_does_not_get_the_token_of_the_pod() {
        let yaml = b"transit: {login: {kubernetes: {address: 'https://other'}}}";
        // Every variable is set, including the two by which a pod is recognized.
        let pod_environment = |_: &str| Some("443".to_owned());
        let error = parse(yaml, &pod_environment).err().expect("an error");
        assert!(
            error.to_string().contains("'token_file' are required"),
            "{error}"
        );
    }

    #[test]
    fn unsafe_and_incomplete_mounts_are_rejected_with_their_line() {
        let jwt = |role: &str| {
            format!("jwt: {{issuer: 'https://i', roles: {{r: {{policy: p, {role}}}}}}}")
        };
        let kubernetes = |role: &str| {
            format!(
                "kubernetes: {{address: 'https://k', token_file: t, roles: {{r: {{policy: p, \
                 {role}}}}}}}"
            )
        };

        for (mount, expected) in [
            (jwt("audience: a"), "binds nothing"),
            (
                jwt("audience: a, subject: '*', claims: {aud: a}"),
                "binds nothing",
            ),
            (jwt("subject: s"), "'audience' is required"),
            (
                jwt("audience: a, subject: s, claim: {a: b}"),
                "unknown key 'transit.login.jwt.roles.r.claim'",
            ),
            (
                jwt("audience: a, subject: s, namespaces: [n]"),
                "unknown key",
            ),
            (
                jwt("audience: a, subject: '', claims: {a: b}"),
                "'subject' is empty",
            ),
            (jwt("audience: a, subject: 'a*b'"), "'*' before its end"),
            (jwt("audience: a, subject: s, claims: {sub: t}"), "either"),
            (jwt("audience: a, subject: s, ttl: 25h"), "'ttl' must"),
            (kubernetes("namespaces: [n]"), "binds nothing"),
            (
                kubernetes("namespaces: [], service_accounts: s"),
                "'namespaces' is empty",
            ),
            ("kubernetes: {}".to_owned(), "outside of a pod"),
            ("jwt: {issuer: 'http://i'}".to_owned(), "https://"),
            (
                "jwt: {issuer: i, public_keys: [f], jwks_url: 'https://i'}".to_owned(),
                "combined",
            ),
            ("other: {issuer: i}".to_owned(), "'method' must"),
            (
                "cert: {method: jwt, issuer: 'https://i'}".to_owned(),
                "another login method",
            ),
            (
                "'a:b': {method: jwt, issuer: 'https://i'}".to_owned(),
                "a name must",
            ),
        ] {
            let yaml = format!("transit:\n  login: {{{mount}}}\n  token_secrets: [f]\n");
            let error = parse(yaml.as_bytes(), &|_| None)
                .err()
                .expect("an error")
                .to_string();
            assert!(
                error.contains("line 2: ") && error.contains(expected),
                "{mount}: {error}"
            );
        }
    }
}
