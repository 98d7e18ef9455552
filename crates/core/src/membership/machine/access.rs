//! Operators' requests about users.
//!
//! Unlike the properties of a bucket, users can be changed on any side of a split, so that a stolen password can always be
//! revoked. What each side has taken from a user stays taken when the sides meet ([`crate::access`]).

use super::Membership;
use super::admin::Answer;
use super::versions::USERS;
use crate::access::{Access, ChangeError};
use crate::membership::admin::{AdminDone, AdminError, AdminRequest};
use crate::membership::facts::Facts;

impl Membership {
    /// The facts that carry out a request, and the answer to it.
    pub(super) fn change_access(&self, request: AdminRequest) -> Result<Answer, AdminError> {
        self.member_ring()?;
        let (known, at) = (&self.facts.facts().access, self.mint());
        if !known.is_enforced() {
            self.do_all_support(USERS, |names| AdminError::TooOld { names })?;
        }
        let mut done = AdminDone::AccessChanged;
        let access = match request {
            AdminRequest::ChangeUser(change) => {
                let news = known.changed(&change, at)?;
                let mut all = known.clone();
                all.merge(&news);
                let user = all.user(&change.name).cloned();
                done = AdminDone::UserChanged(Box::new(
                    user.ok_or_else(|| ChangeError::Unknown(change.name.clone()))?,
                ));
                news
            }
            AdminRequest::RemoveUser(name) => known.without(&name, at)?,
            AdminRequest::LimitBucket { bucket, limits } => {
                Access { limits: [(bucket, (limits, at))].into(), ..Access::default() }
            }
            AdminRequest::AdoptAccess(access) => *access,
            _ => Access { reset: Some(at), ..Access::default() },
        };
        Ok((Facts { access, ..Facts::default() }, done))
    }
}
