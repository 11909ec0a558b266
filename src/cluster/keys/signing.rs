//! Creates signing keys, and generates their later versions.

use keswick_base::secret::SecretBytes;
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::signing::SigningKeyType;
use keswick_keystore::{Freshness, StoreError, signing};
use keswick_state_machine::{KeyEdit, KeyRecord, Op};

use crate::error::failed;
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

impl<R: Replica> RaftKeyStore<R> {
    /// Generates the signing key `name`, and applies `edit` to it in the same log entry.
    pub(crate) async fn create_signing(
        &self,
        name: &str,
        key_type: SigningKeyType,
        creator: &str,
        edit: &KeyEdit,
    ) -> Result<(), StoreError> {
        self.catch_up().await?;

        // Some clients repeat the creation at every start. Don't generate a key for them.
        if self
            .read_state(Freshness::Local, |state| state.key(name).is_some())
            .await?
        {
            return Err(StoreError::Exists);
        }
        self.check_new_attributes(name, edit)?;

        let value = signing::generate(key_type, creator.to_owned()).await?;
        let create = |name, record: KeyRecord| {
            Ok(Op::CreateKey {
                name,
                record: record.marked_as_signing(key_type),
            })
        };

        let edit = (*edit != KeyEdit::default()).then_some(edit);
        self.create_sealed(name, &value, create, edit).await
    }
}

/// Returns the value of a new version for a key of `signing_type`. For an encryption key, that is
/// `proposed` itself.
pub(super) async fn new_version(
    signing_type: Option<SigningKeyType>,
    proposed: &SecretBytes,
) -> Result<SecretBytes, StoreError> {
    let Some(key_type) = signing_type else {
        return Ok(proposed.clone());
    };

    let creator = KeyVersion::decode(proposed.expose())
        .map_err(failed)?
        .created_by;
    signing::generate(key_type, creator).await
}
