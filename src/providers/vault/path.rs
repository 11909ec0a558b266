//! Builds the API paths of keys for both versions of the K/V engine. Does no I/O.

use keswick_base::name::KeyName;
use keswick_http_client::Request;

/// The version of a K/V engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KvVersion {
    /// One value per path. Writes always overwrite.
    V1,
    /// A version history per path. A write can require that the path doesn't exist yet.
    V2,
}

impl KvVersion {
    /// Parses `v1` or `v2`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text {
            "v1" => Some(Self::V1),
            "v2" => Some(Self::V2),
            _ => None,
        }
    }

    /// Returns the version as it is written in the configuration.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V2 => "v2",
        }
    }
}

/// Path layout of a K/V engine.
pub(super) struct Layout {
    pub(super) version: KvVersion,
    engine: Vec<String>,
    prefix: Vec<String>,
}

impl Layout {
    /// Creates the layout. Returns `None` if `engine` or `prefix` contains `..`.
    pub(super) fn new(version: KvVersion, engine: &str, prefix: &str) -> Option<Self> {
        Some(Self {
            version,
            engine: segments(engine)?,
            prefix: segments(prefix)?,
        })
    }

    /// Returns the path for reading and writing the value of `name`.
    pub(super) fn item(&self, name: KeyName<'_>) -> String {
        match self.version {
            KvVersion::V1 => self.path(None, Some(name)),
            KvVersion::V2 => self.path(Some("data"), Some(name)),
        }
    }

    /// Returns the path for reading the first version of `name`. K/V version 2 only.
    pub(super) fn first_version(&self, name: KeyName<'_>) -> String {
        self.item(name) + "?version=1"
    }

    /// Returns the path for deleting `name` with all its versions.
    pub(super) fn history(&self, name: KeyName<'_>) -> String {
        match self.version {
            KvVersion::V1 => self.path(None, Some(name)),
            KvVersion::V2 => self.path(Some("metadata"), Some(name)),
        }
    }

    /// Returns the path for listing the key names.
    pub(super) fn folder(&self) -> String {
        match self.version {
            KvVersion::V1 => self.path(None, None),
            KvVersion::V2 => self.path(Some("metadata"), None),
        }
    }

    /// Names the engine and the prefix, for messages.
    pub(super) fn describe(&self) -> String {
        let (engine, prefix) = (self.engine.join("/"), self.prefix.join("/"));
        format!("engine '{engine}', prefix '{prefix}'")
    }

    /// Returns the policy paths and capabilities that this server needs to manage the key `name`.
    pub(super) fn required_capabilities(
        &self,
        name: KeyName<'_>,
    ) -> Vec<(String, &'static [&'static str])> {
        match self.version {
            KvVersion::V1 => vec![
                (
                    self.policy_path(None, Some(name)),
                    &["create", "read", "delete"][..],
                ),
                (self.policy_path(None, None), &["list"]),
            ],
            KvVersion::V2 => vec![
                (
                    self.policy_path(Some("data"), Some(name)),
                    &["create", "read"][..],
                ),
                (self.policy_path(Some("metadata"), Some(name)), &["delete"]),
                (self.policy_path(Some("metadata"), None), &["list"]),
            ],
        }
    }

    /// Returns the path for looking up the engine's mount.
    pub(super) fn mount(&self) -> String {
        let fixed = ["v1", "sys", "internal", "ui", "mounts"];
        let engine = self.engine.iter().map(String::as_str);
        Request::path_of(fixed.into_iter().chain(engine))
    }

    /// Builds a path in Vault policy syntax: unescaped and without `/v1`. If `name` is `None`, the
    /// path ends in a slash.
    fn policy_path(&self, kind: Option<&str>, name: Option<KeyName<'_>>) -> String {
        let parts = self
            .engine
            .iter()
            .map(String::as_str)
            .chain(kind)
            .chain(self.prefix.iter().map(String::as_str));
        let name = name.map_or("", |name| name.as_str());
        parts.chain([name]).collect::<Vec<_>>().join("/")
    }

    fn path(&self, kind: Option<&str>, name: Option<KeyName<'_>>) -> String {
        let engine = self.engine.iter().map(String::as_str);
        let prefix = self.prefix.iter().map(String::as_str);
        let path = ["v1"].into_iter().chain(engine).chain(kind).chain(prefix);
        Request::path_of(path.chain(name.map(KeyName::as_str)))
    }
}

/// Builds the API path `/v1/<fixed>/<mount>/<action>`. Returns `None` if `mount` contains `..`.
pub(super) fn engine_path(fixed: &[&str], mount: &str, action: &[&str]) -> Option<String> {
    let mount = segments(mount)?;
    let mount = mount.iter().map(String::as_str);
    Some(Request::path_of(
        ["v1"]
            .into_iter()
            .chain(fixed.iter().copied())
            .chain(mount)
            .chain(action.iter().copied()),
    ))
}

/// Splits `path` into segments, skipping empty ones and `.`. Returns `None` if a segment is `..`.
fn segments(path: &str) -> Option<Vec<String>> {
    let parts: Vec<String> = path
        .split('/')
        .filter(|part| !matches!(*part, "" | "."))
        .map(str::to_owned)
        .collect();
    (!parts.iter().any(|part| part == "..")).then_some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_required_on_the_key_paths() {
        let name = KeyName::parse("my-key").expect("a name");
        let v1 = Layout::new(KvVersion::V1, "/kv//", "").expect("a layout");
        let paths = |layout: &Layout| {
            layout
                .required_capabilities(name)
                .into_iter()
                .map(|(path, _)| path)
                .collect::<Vec<_>>()
        };
        assert_eq!(paths(&v1), ["kv/my-key", "kv/"]);
        let v2 = Layout::new(KvVersion::V2, "team kv", "a/b").expect("a layout");
        let expected = [
            "team kv/data/a/b/my-key",
            "team kv/metadata/a/b/my-key",
            "team kv/metadata/a/b/",
        ];
        assert_eq!(paths(&v2), expected);
    }

    #[test]
    fn paths_match_minio_kes() {
        let name = KeyName::parse("my-key").expect("a name");
        let v1 = Layout::new(KvVersion::V1, "/kv//", "").expect("a layout");
        assert_eq!(v1.item(name), "/v1/kv/my-key");
        assert_eq!(v1.history(name), "/v1/kv/my-key");
        assert_eq!(v1.folder(), "/v1/kv");
        let v2 = Layout::new(KvVersion::V2, "team/kv", "kes/./keys/").expect("a layout");
        assert_eq!(v2.item(name), "/v1/team/kv/data/kes/keys/my-key");
        assert_eq!(v2.history(name), "/v1/team/kv/metadata/kes/keys/my-key");
        assert_eq!(v2.folder(), "/v1/team/kv/metadata/kes/keys");
        assert_eq!(v2.mount(), "/v1/sys/internal/ui/mounts/team/kv");
        assert_eq!(
            engine_path(&["auth"], "app role", &["login"]).as_deref(),
            Some("/v1/auth/app%20role/login")
        );
    }

    #[test]
    fn paths_cannot_escape_their_engine() {
        assert!(Layout::new(KvVersion::V1, "kv", "../sys").is_none());
        assert!(engine_path(&[], "a/../..", &[]).is_none());
    }
}
