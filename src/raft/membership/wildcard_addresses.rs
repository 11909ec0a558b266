//! Corrects stored member addresses such as `0.0.0.0:7374`
//! ([`crate::settings::wildcard_addresses`]).

use std::sync::Arc;
use std::time::Duration;

use crate::membership::Membership;
use crate::settings::wildcard_addresses::is_wildcard;

/// Pause between two attempts to correct the stored addresses.
const CORRECTION_INTERVAL: Duration = Duration::from_secs(2);

impl Membership {
    /// Background task that replaces stored wildcard addresses with the configured ones while this
    /// node is the leader.
    pub async fn correct_wildcard_addresses(self: Arc<Self>) {
        let configured = self.local.settings().usable_addresses();
        loop {
            for (name, address) in &configured {
                let view = self.local.view();
                let has_wildcard = view
                    .member(name)
                    .is_some_and(|stored| is_wildcard(&stored.member.cluster_address));
                if !has_wildcard || !view.is_leader() {
                    continue;
                }

                // Admitting an existing member again replaces its address. Without `as_voter`, a
                // learner is not promoted.
                let result = self
                    .admit_as_leader(name, address, /* as_voter */ false)
                    .await;
                if let Err(error) = result {
                    tracing::debug!(%error, "failed to correct the address of member '{name}'; \
                                             will retry");
                }
            }

            tokio::time::sleep(CORRECTION_INTERVAL).await;
        }
    }
}
