//! Proof that a client may perform one operation on one key.

use keswick_access::{Guard, Refusal, Request};
use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_state_machine::KeyEdit;

use crate::error::KeyError;
use crate::operation::{Encrypt, Generate, KeyRequest, Operation};
use crate::transit::Transit;

/// Permission to perform the operation `R` on the key that a request names.
///
/// It is built from the exact path that the policies allowed, so it can't be used for anything
/// else.
pub struct Permission<'r, R: KeyRequest> {
    pub(crate) request: &'r Request<'r>,
    /// The key name, or the pattern of a listing.
    pub(crate) target: R::Target<'r>,
}

impl<'r, R: KeyRequest> Permission<'r, R> {
    /// Returns the permission that `request` was granted.
    ///
    /// # Errors
    ///
    /// [`Refusal::NotAllowed`] if the request is not authorized for this operation.
    /// [`KeyError::InvalidName`] or [`KeyError::InvalidPattern`] if its target is invalid.
    pub fn of(request: &'r Request<'r>) -> Result<Self, KeyError> {
        match request.info.path.strip_prefix(R::OPERATION.path()) {
            Some(name) if request.is_authorized() => {
                let target = R::target(name)?;
                Ok(Self { request, target })
            }
            _ => Err(Refusal::NotAllowed.into()),
        }
    }

    /// Authorizes a second operation, `S`, on the key named `name`.
    ///
    /// # Errors
    ///
    /// [`Refusal`] if the policies don't allow that operation.
    pub async fn authorize_additional<'s, S>(
        &self,
        guard: &Guard,
        name: KeyName<'s>,
    ) -> Result<Permission<'s, S>, KeyError>
    where
        'r: 's,
        S: KeyRequest<Target<'s> = KeyName<'s>>,
    {
        guard
            .check_second_key(self.request, S::OPERATION.path(), name.as_str())
            .await?;
        Ok(Permission {
            request: self.request,
            target: name,
        })
    }

    /// Converts this permission into one for the transit API's form of the same operation.
    pub fn for_transit(self) -> Permission<'r, Transit<R>> {
        Permission {
            request: self.request,
            target: self.target,
        }
    }

    /// Returns the identity of the client that holds the permission.
    pub(crate) fn identity(&self) -> &'r Identity {
        self.request.identity()
    }
}

impl<'r, R: KeyRequest<Target<'r> = KeyName<'r>>> Permission<'r, R> {
    /// Returns a permission for the additional operation `S` on the same key, or `None` if the
    /// policies don't allow it. A denial isn't logged, because the client didn't request that
    /// operation.
    pub fn additional_if_allowed<S: KeyRequest<Target<'r> = KeyName<'r>>>(
        &self,
        guard: &Guard,
    ) -> Option<Permission<'r, S>> {
        let path = S::OPERATION.path_of(self.target.as_str());
        let permission = || Permission {
            request: self.request,
            target: self.target,
        };
        guard.allows(self.request, &path).then(permission)
    }

    /// Checks that no `deny` rule forbids the settings in `edit`. Some APIs change settings as part
    /// of another operation, such as a creation. The client needs no `allow` rule for the settings
    /// then, but must not bypass a rule that denies them.
    ///
    /// # Errors
    ///
    /// [`Refusal::NotAllowed`] if `edit` has a schedule or attributes, and a rule denies the path
    /// that sets them.
    pub fn check_deny_rules(&self, guard: &Guard, edit: &KeyEdit) -> Result<(), KeyError> {
        let check = |operation: Operation| {
            guard.check_deny_rules(self.request, &operation.path_of(self.target.as_str()))
        };

        if edit.rotate_every.is_some() {
            check(Operation::Schedule)?;
        }

        // The edit has attributes if it changes anything other than the schedule.
        let only_schedule = KeyEdit {
            rotate_every: edit.rotate_every,
            ..KeyEdit::default()
        };
        let has_attributes = *edit != only_schedule;
        if has_attributes {
            check(Operation::Edit)?;
        }

        Ok(())
    }

    /// Returns the name of the key that the permission is for.
    pub fn name(&self) -> KeyName<'r> {
        self.target
    }
}

impl<'r> Permission<'r, Generate> {
    /// Converts a permission to generate a data key into a permission to encrypt. Some front ends
    /// generate the data key themselves, in order to support other key lengths.
    pub fn for_generated_key(self) -> Permission<'r, Encrypt> {
        Permission {
            request: self.request,
            target: self.target,
        }
    }
}
