//! Handles operator requests that manage users.
//!
//! Unlike bucket properties, users can be changed on either side of a network split, so that a stolen
//! password can always be revoked. Revocations from both sides survive when the split heals
//! ([`crate::access`]).

use super::Membership;
use super::admin::AdminUpdate;
use crate::access::{Access, ChangeError};
use crate::feature::Feature;
use crate::membership::admin::{AdminError, AdminRequest, AdminResponse};
use crate::membership::facts::{ChangeFacts, Facts};

impl Membership {
    /// Returns the facts that apply `request`, and the response.
    pub(super) fn change_access(&self, request: AdminRequest) -> Result<AdminUpdate, AdminError> {
        self.member_ring()?;
        let (current, at) = (&self.facts.facts().access, self.mint());
        if !current.is_enforced() {
            self.require_feature(Feature::Users, |names| AdminError::UsersUnsupported { names })?;
        }
        let mut response = AdminResponse::AccessChanged;
        let mut change = ChangeFacts::default();
        let access = match request {
            AdminRequest::ChangeUser(user_change) => {
                let delta = current.change_facts(&user_change, at)?;
                let mut merged = current.clone();
                merged.merge(&delta);
                let user = merged.user(&user_change.name).cloned();
                response = AdminResponse::UserChanged(Box::new(
                    user.ok_or_else(|| ChangeError::Unknown(user_change.name.clone()))?,
                ));
                delta
            }
            AdminRequest::RemoveUser(name) => current.removal_facts(&name, at)?,
            AdminRequest::LimitBucket { bucket, limits } => {
                Access { limits: [(bucket, (limits, at))].into(), ..Access::default() }
            }
            AdminRequest::MergeAccess(access) => {
                // Another cluster's reset would remove this cluster's users, and so open it to everybody.
                let access = Access { reset_at: None, ..*access };
                let mut merged = current.clone();
                merged.merge(&access);
                if merged.users().any(|(name, _)| current.user(name).is_none()) {
                    // A node that has left still forwards requests, but a restore can't tell whether it is
                    // frozen or stopped. If it missed the users, it would serve the restored objects to anybody.
                    change.dead = self.facts.facts().departed().collect();
                }
                access
            }
            _ => Access { reset_at: Some(at), ..Access::default() },
        };
        Ok((Facts { access, change, ..Facts::default() }, response))
    }
}
