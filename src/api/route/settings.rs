//! The settings that requests read: the routes with their configured overrides, and the settings of
//! the Vault transit and AWS KMS APIs.

use std::time::Duration;

use keswick_access::Access;
use keswick_login::Logins;

use super::{ROUTES, Route};
use crate::settings::{AwsSettings, TransitSettings};

/// Configured overrides for one route.
#[derive(Clone, Debug)]
pub struct RouteOverride {
    /// Exact path of the route, including any trailing slash. An unknown path has no effect.
    pub path: String,
    /// Whether to open the route to unauthenticated clients. Ignored for routes that can't be
    /// opened.
    pub skip_auth: bool,
    /// Timeout that replaces the route's default.
    pub timeout: Option<Duration>,
}

/// The routes with the configured overrides applied.
pub struct RouteSettingsTable {
    settings: Vec<RouteSettings>,
    /// Settings of the Vault transit API, or `None` if it is disabled.
    transit: Option<TransitSettings>,
    /// Settings of the AWS KMS API. Its `clients_key` is restricted to the admin even if the API is
    /// disabled.
    aws: AwsSettings,
    /// The login mounts of the Vault transit API. A new table has none.
    pub logins: Logins,
}

/// Effective settings of one route.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RouteSettings {
    pub(crate) access: Access,
    pub(crate) timeout: Duration,
    /// Whether the configuration has opened the route to clients without a certificate.
    skips_auth: bool,
}

impl RouteSettings {
    /// Returns whether unauthenticated clients may call the route, by default or because of the
    /// configuration.
    pub(crate) fn is_open(self) -> bool {
        self.access == Access::Public || self.skips_auth
    }
}

impl RouteSettingsTable {
    /// Applies `overrides` to the routes, and stores the settings of the Vault transit and AWS KMS
    /// APIs.
    pub fn new(
        overrides: &[RouteOverride],
        transit: Option<TransitSettings>,
        aws: AwsSettings,
    ) -> Self {
        let settings = ROUTES
            .iter()
            .map(|route| {
                let route_overrides = overrides
                    .iter()
                    .filter(|route_override| route_override.path == route.path);
                let mut settings = RouteSettings {
                    access: route.access,
                    timeout: route.timeout,
                    skips_auth: false,
                };

                for route_override in route_overrides {
                    if route_override.skip_auth && route.may_skip_auth {
                        settings.skips_auth = true;
                        // `Identified` admits all clients without a policy check. Unlike `Public`,
                        // it still identifies the clients that have a certificate.
                        if settings.access != Access::Public {
                            settings.access = Access::Identified;
                        }
                    }
                    settings.timeout = route_override.timeout.unwrap_or(settings.timeout);
                }
                settings
            })
            .collect();

        Self {
            settings,
            transit,
            aws,
            logins: Logins::default(),
        }
    }

    /// Returns whether a route has exactly this path, written as in [`RouteOverride`].
    pub fn has(path: &str) -> bool {
        ROUTES.iter().any(|route| route.path == path)
    }

    /// Returns whether the configuration has opened any route to clients without a certificate.
    /// Routes that are public by default don't count.
    pub fn any_skips_auth(&self) -> bool {
        self.settings.iter().any(|settings| settings.skips_auth)
    }

    /// Returns the settings of the Vault transit API, or `None` if it is disabled.
    pub fn transit(&self) -> Option<&TransitSettings> {
        self.transit.as_ref()
    }

    /// Returns the mounts of the KV API. There are none if the Vault transit API is disabled.
    pub fn kv_mounts(&self) -> &[String] {
        self.transit().map_or(&[], |transit| &transit.kv_mounts)
    }

    /// Returns the settings of the AWS KMS API, or `None` if it is disabled.
    pub(crate) fn aws(&self) -> Option<&AwsSettings> {
        self.aws.is_enabled.then_some(&self.aws)
    }

    /// Returns the settings of the AWS KMS API, whether or not it is enabled. Handlers use this,
    /// because a reload may disable the API during their request.
    pub(crate) fn aws_settings(&self) -> &AwsSettings {
        &self.aws
    }

    /// Returns the name of the key from which AWS client secrets are derived, even if the AWS KMS
    /// API is disabled.
    pub(crate) fn clients_key(&self) -> &str {
        &self.aws.clients_key
    }

    /// Returns whether only the admin may use the named key. This is true for the key used to
    /// derive AWS client secrets, because it allows impersonating any client.
    pub(crate) fn is_admin_only_key(&self, name: &str, ignores_case: bool) -> bool {
        let clients_key = &self.aws.clients_key;
        if ignores_case {
            clients_key.eq_ignore_ascii_case(name)
        } else {
            clients_key == name
        }
    }

    /// Returns the effective settings of `ROUTES[index]`.
    pub(crate) fn settings(&self, index: usize) -> RouteSettings {
        // The fallback is unreachable: `index` refers to `ROUTES`, from which the settings were
        // built.
        self.settings.get(index).copied().unwrap_or(RouteSettings {
            access: Access::Authorized,
            timeout: Duration::from_secs(15),
            skips_auth: false,
        })
    }

    /// Iterates over all routes with their settings.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static Route, RouteSettings)> {
        ROUTES.iter().zip(self.settings.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_routes_can_be_opened() {
        let open = |path: &str| RouteOverride {
            path: path.to_owned(),
            skip_auth: true,
            timeout: Some(Duration::from_secs(3)),
        };
        let table = RouteSettingsTable::new(
            &[open("/v1/ready"), open("/v1/key/decrypt/"), open("/nope")],
            None,
            AwsSettings::default(),
        );
        for (route, settings) in table.iter() {
            match route.path {
                "/v1/ready" => assert_eq!(settings.access, Access::Identified),
                "/v1/key/decrypt/" => {
                    assert_eq!(settings.access, Access::Authorized);
                    assert_eq!(settings.timeout, Duration::from_secs(3));
                }
                _ => assert_eq!(settings.access, route.access),
            }
        }
    }
}
