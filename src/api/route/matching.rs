//! Finds the route for the path of a request.

use std::borrow::Cow;

use super::ROUTES;
use crate::message::path;

/// Result of matching a request path against the routes.
#[derive(Debug)]
pub(crate) enum RouteMatch<'a> {
    Route {
        /// Index of the route in [`ROUTES`].
        index: usize,
        /// The percent-decoded request path.
        path: Cow<'a, str>,
    },
    /// Redirect to this path. The caller appends the request's query.
    Redirect(String),
    NotFound,
    /// The path has a malformed escape.
    Malformed,
}

/// Finds the route for a percent-encoded path. Cluster-only routes match only if `is_clustered` is
/// true.
pub(crate) fn find(raw: &str, is_clustered: bool) -> RouteMatch<'_> {
    let cleaned = path::clean(raw);
    let was_clean = matches!(cleaned, Cow::Borrowed(_));
    if was_clean && let Some(found) = match_routes(raw, is_clustered) {
        return found;
    }

    // Redirect a path that lacks only the trailing slash of a route.
    let with_slash = format!("{cleaned}/");
    let mut routes = ROUTES.iter().filter(|route| route.exists(is_clustered));
    if routes.any(|route| route.path == with_slash) {
        return RouteMatch::Redirect(with_slash);
    }

    if was_clean {
        RouteMatch::NotFound
    } else {
        RouteMatch::Redirect(cleaned.into_owned())
    }
}

/// Matches a normalized path against the routes. The route prefix is decoded segment by segment, so
/// that an encoded slash never acts as a separator.
fn match_routes(raw: &str, is_clustered: bool) -> Option<RouteMatch<'_>> {
    let Some(decoded) = path::decode(raw) else {
        return Some(RouteMatch::Malformed);
    };

    for (index, route) in ROUTES.iter().enumerate() {
        let is_subtree = route.path.ends_with('/');
        let matches = if is_subtree {
            decoded.starts_with(route.path)
        } else {
            decoded == route.path
        };

        if !matches || !route.exists(is_clustered) {
            continue;
        }

        // Decoding has turned any `%2F` into a slash, so check a path with escapes again.
        let has_escapes = matches!(decoded, Cow::Owned(_));
        if !has_escapes || fixed_part_matches(raw, route.path) {
            return Some(RouteMatch::Route {
                index,
                path: decoded,
            });
        }
    }

    None
}

/// Returns whether the encoded path `raw` starts with the segments of `route`, decoding each
/// segment separately.
fn fixed_part_matches(raw: &str, route: &str) -> bool {
    let mut segments = raw.split('/');
    let fixed = route.trim_suffix('/');
    fixed.split('/').all(|expected| {
        segments
            .next()
            .and_then(path::decode)
            .is_some_and(|segment| segment == expected)
    })
}

#[cfg(test)]
mod tests {
    use keswick_wire::cluster::is_cluster_only_path;
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    struct Vector {
        raw_path: String,
        matched_route: String,
        router_status: Option<u16>,
        location: Option<String>,
    }

    #[test]
    fn recorded_paths_match_their_expected_routes() {
        let vectors: Vec<Vector> =
            serde_json::from_str(include_str!("../testdata/routes.json")).expect("vectors");
        assert!(vectors.len() > 300);
        for vector in vectors {
            let raw = vector.raw_path.split('?').next().expect("a path");
            match find(raw, false) {
                RouteMatch::Route { index, .. } => {
                    assert_eq!(vector.router_status, None, "{raw}");
                    assert_eq!(ROUTES[index].path, vector.matched_route, "{raw}");
                }
                RouteMatch::Redirect(location) => {
                    assert_eq!(vector.router_status, Some(301), "{raw}");
                    let expected = vector.location.expect("a location");
                    assert_eq!(
                        location,
                        expected.split('?').next().expect("a path"),
                        "{raw}"
                    );
                }
                RouteMatch::NotFound => assert_eq!(vector.router_status, Some(404), "{raw}"),
                RouteMatch::Malformed => panic!("{raw} is malformed"),
            }
        }
    }

    #[test]
    fn cluster_routes_exist_only_in_a_cluster() {
        for path in [
            "/v1/cluster/status",
            "/v1/policy/write/x",
            "/v1/policy/assign/x",
            "/v1/policy/delete/x",
            "/v1/identity/delete/x",
        ] {
            assert!(matches!(find(path, false), RouteMatch::NotFound), "{path}");
            assert!(
                matches!(find(path, true), RouteMatch::Route { .. }),
                "{path}"
            );
        }

        // The client library uses `is_cluster_only_path` to explain a 404, so that function must
        // agree with the route table.
        for route in &ROUTES {
            assert_eq!(
                route.clustered,
                is_cluster_only_path(route.path),
                "{}",
                route.path
            );
        }

        let without_slash = "/v1/policy/write";
        assert!(matches!(find(without_slash, false), RouteMatch::NotFound));
        assert!(matches!(find(without_slash, true), RouteMatch::Redirect(_)));
    }

    #[test]
    fn an_encoded_slash_is_not_a_path_separator() {
        let find = |raw: &'static str| find(raw, false);
        assert!(matches!(find("/v1%2Fkey/create/x"), RouteMatch::NotFound));
        assert!(matches!(
            find("/v1/ke%79/create/x"),
            RouteMatch::Route { .. }
        ));
        assert!(matches!(find("/v1/key/create%2Fx"), RouteMatch::NotFound));
        assert!(matches!(find("/v1/key/create/%zz"), RouteMatch::Malformed));
    }
}
