//! Parses the vault's authentication challenge, which says where to get a token and for which
//! resource. Performs no I/O.

use reqwest::Url;

/// The login service and the resource named in an authentication challenge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Challenge {
    /// URL of the login service.
    pub(super) authority: Option<Url>,
    /// Resource to request the token for, without a trailing slash.
    pub(super) resource: String,
}

/// Login hosts of the Azure clouds. Any other host in an authentication challenge is not trusted
/// with credentials.
const AUTHORITIES: &[&str] = &[
    "login.microsoftonline.com",
    "login.windows.net",
    "login.microsoftonline.us",
    "login.partner.microsoftonline.cn",
    "login.chinacloudapi.cn",
    "login.microsoftonline.de",
];

impl Challenge {
    /// Parses the `WWW-Authenticate` header from `vault`. Returns `None` if it is not a bearer
    /// challenge, or if it requests a token for a service other than the vault's.
    pub(super) fn parse(header: &str, vault: &Url) -> Option<Self> {
        let (scheme, rest) = header.trim().split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }

        let parameter = |wanted: &[&str]| {
            rest.split([',', ' '])
                .filter_map(|part| part.trim().split_once('='))
                .find(|(name, _)| wanted.contains(name))
                .map(|(_, value)| value.trim_matches('"'))
        };

        let resource = parameter(&["resource", "scope"])?;
        let resource = resource.trim_end_matches("/.default").trim_end_matches('/');
        let authority = parameter(&["authorization", "authorization_uri"])
            .and_then(|text| Url::parse(text).ok());

        vault_matches_resource(vault, resource).then(|| Self {
            authority,
            resource: resource.to_owned(),
        })
    }

    /// Returns the base URL of the login service, or `None` if it is not one of Azure's known
    /// hosts.
    pub(super) fn known_authority(&self) -> Option<Url> {
        let authority = self.authority.as_ref()?;
        let host = authority.host_str()?;
        let is_known = authority.scheme() == "https" && AUTHORITIES.contains(&host);
        is_known.then(|| {
            let mut base_url = authority.clone();
            base_url.set_path("/");
            base_url
        })
    }
}

/// Returns whether the vault's host equals the resource's host or is a subdomain of it.
fn vault_matches_resource(vault: &Url, resource: &str) -> bool {
    let Ok(resource) = Url::parse(resource) else {
        return false;
    };
    let (Some(vault), Some(service)) = (vault.host_str(), resource.host_str()) else {
        return false;
    };

    let subdomain = vault.strip_suffix(service);
    subdomain.is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(header: &str) -> Option<Challenge> {
        let vault = Url::parse("https://my-vault.vault.azure.net").expect("a URL");
        Challenge::parse(header, &vault)
    }

    #[test]
    fn a_challenge_names_authority_and_resource() {
        for header in [
            r#"Bearer authorization="https://login.microsoftonline.com/tenant", resource="https://vault.azure.net""#,
            r#"bearer authorization_uri="https://login.microsoftonline.com/tenant",scope="https://vault.azure.net/.default""#,
            r#"Bearer resource="https://vault.azure.net/" authorization="https://login.microsoftonline.com/tenant""#,
        ] {
            let challenge = parse(header).expect(header);
            assert_eq!(challenge.resource, "https://vault.azure.net");
            let authority = challenge.known_authority().expect("a known one");
            assert_eq!(authority.as_str(), "https://login.microsoftonline.com/");
        }
    }

    #[test]
    fn invalid_challenges_are_rejected() {
        for header in [
            "",
            "Bearer",
            "Basic realm=\"x\"",
            r#"Bearer authorization="https://login.microsoftonline.com/t""#,
            r#"Bearer resource="https://evil.example""#,
            r#"Bearer resource="https://ault.azure.net""#,
            r#"Bearer resource="vault.azure.net""#,
            r#"Bearer resource="https://management.azure.com""#,
        ] {
            assert_eq!(parse(header), None, "{header}");
        }
    }

    #[test]
    fn credentials_are_not_sent_to_an_unknown_host() {
        for authority in [
            "https://login.evil.example/t",
            "http://login.microsoftonline.com/t",
            "https://login.microsoftonline.com.evil.example/t",
            "nowhere",
        ] {
            let header = format!(
                r#"Bearer authorization="{authority}", resource="https://vault.azure.net""#
            );
            let challenge = parse(&header).expect("a challenge");
            assert_eq!(challenge.known_authority(), None, "{authority}");
        }
    }
}
