//! Client calls that change policies and their assignments. Only cluster nodes and servers older
//! than 2023-10 have these routes.

use keswick_wire::policy_request::{self, WritePolicyRequest};
use keswick_wire::routes;
use reqwest::Method;

use crate::error::ClientError;
use crate::transport::Call;
use crate::{Client, NameKind, path, reject_secret_as_name};

impl Client {
    /// `POST /v1/policy/write/`: creates a policy, or replaces the policy with the same name.
    pub async fn write_policy(
        &self,
        name: &str,
        policy: &WritePolicyRequest,
    ) -> Result<(), ClientError> {
        let path = path(routes::POLICY_WRITE, NameKind::Policy, name)?;
        self.post_json(&path, policy_request::policy_request(policy))
            .await
    }

    /// `POST /v1/policy/assign/`: assigns a policy to an identity, replacing any previous
    /// assignment.
    pub async fn assign_policy(&self, name: &str, identity: &str) -> Result<(), ClientError> {
        reject_secret_as_name(identity)?;
        let path = path(routes::POLICY_ASSIGN, NameKind::Policy, name)?;
        self.post_json(&path, policy_request::assign_request(identity))
            .await
    }

    /// `POST /v1/cluster/admin/add/`: makes an identity a named admin.
    pub async fn add_admin(&self, name: &str, identity: &str) -> Result<(), ClientError> {
        let path = path(routes::CLUSTER_ADMIN_ADD, NameKind::Policy, name)?;
        self.post_json(&path, policy_request::assign_request(identity))
            .await
    }

    /// `DELETE /v1/policy/delete/`: deletes a policy and all its assignments.
    pub async fn delete_policy(&self, name: &str) -> Result<(), ClientError> {
        let path = path(routes::POLICY_DELETE, NameKind::Policy, name)?;
        self.send_expecting_success(Call::new(Method::DELETE, path))
            .await
    }

    /// Deletes a policy unless it is assigned to an identity, in which case the server responds
    /// with 409.
    pub async fn delete_unused_policy(&self, name: &str) -> Result<(), ClientError> {
        let path = path(routes::POLICY_DELETE, NameKind::Policy, name)?;
        let path = format!("{path}?{}", policy_request::ONLY_UNUSED);
        self.send_expecting_success(Call::new(Method::DELETE, path))
            .await
    }

    /// `DELETE /v1/identity/delete/`: removes the policy assignment of an identity, or revokes a
    /// named admin.
    pub async fn delete_identity(&self, identity: &str) -> Result<(), ClientError> {
        let path = path(routes::IDENTITY_DELETE, NameKind::Identity, identity)?;
        self.send_expecting_success(Call::new(Method::DELETE, path))
            .await
    }

    async fn post_json(&self, path: &str, body: Vec<u8>) -> Result<(), ClientError> {
        let mut call = Call::new(Method::POST, path).with_body(body);
        call.has_json_content_type = true;
        self.send_expecting_success(call).await
    }
}
