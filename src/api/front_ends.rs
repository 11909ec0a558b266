//! Selects the API that handles a request. To add an API, implement
//! [`FrontEndOperation`](crate::request::dispatch::FrontEndOperation) and call it here.
//!
//! Each API has its own module. Its settings pass from `config` through `node/routes.rs` to
//! `api/settings.rs`.
//!
//! Hot path.

use keswick_wire::routes;

use crate::context::Api;
use crate::message::incoming::{BodyReceiver, Client, RequestHead};
use crate::message::reply::Reply;
use crate::route_list::ListedRoute;
use crate::{aws, kes, transit};

impl Api {
    /// Responds to a request.
    ///
    /// The body of a denied request is not read, unless it is needed to authorize the request or
    /// to choose the error. The caller must drain an unread body.
    pub async fn respond(
        &self,
        head: &RequestHead<'_>,
        client: &Client<'_>,
        body: &mut impl BodyReceiver,
    ) -> Reply {
        // Key requests are the most frequent, so they skip loading the settings of the other APIs.
        // An oversized path or method also goes to the KES API, which rejects it for all APIs.
        if !head.path.starts_with(routes::KEY_PREFIX) && !kes::is_oversized(head) {
            // The futures of the other APIs are boxed to keep this future small.
            if let Some(found) = transit::find(self, head) {
                if !client.port.transit {
                    return transit::wrong_port(self);
                }
                return Box::pin(transit::respond(self, found, head, client, body)).await;
            }

            if aws::is_aws_request(self, head) {
                if !client.port.aws {
                    return aws::wrong_port(self);
                }
                return Box::pin(aws::respond(self, head, client, body)).await;
            }
        }

        kes::respond(self, head, client, body).await
    }
}

/// Returns the routes of all APIs, with the default mount of the Vault transit API.
pub fn all_routes() -> Vec<ListedRoute> {
    kes::listed_routes()
        .chain(transit::listed_routes())
        .chain(aws::listed_routes())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use keswick_access::Access;

    use super::*;

    #[test]
    fn the_manual_lists_the_paths_that_need_no_policy() {
        let manual = include_str!("../docs/design/security.md");
        let (_, section) = manual.split_once("### Open paths").expect("a section");
        let rows = section.lines().take_while(|line| !line.starts_with('#'));
        let documented: BTreeSet<_> = rows
            .filter_map(|row| row.strip_prefix("| ")?.split(" | ").next())
            .flat_map(|cell| cell.split('`').skip(1).step_by(2))
            .map(str::to_owned)
            .collect();
        let open = all_routes()
            .into_iter()
            .filter(|route| matches!(route.access, Access::Public | Access::Identified));
        assert_eq!(documented, open.map(|route| route.target).collect());
    }
}
