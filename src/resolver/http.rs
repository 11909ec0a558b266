//! Lets the HTTP library use the resolver of this process.

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use crate::Resolver;

/// The argument for [`reqwest::ClientBuilder::dns_resolver`].
pub struct HttpResolver;

impl Resolve for HttpResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            // The library replaces the port.
            let addresses = Resolver::system().resolve(name.as_str(), 0).await?;
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
