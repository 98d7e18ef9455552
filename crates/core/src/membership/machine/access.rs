//! Handles operator requests that manage users.
//!
//! Unlike bucket properties, users can be changed on either side of a network split, so that a stolen
//! password can always be revoked. Revocations from both sides survive when the split heals
//! ([`crate::access`]).

use super::admin::AdminUpdate;
use super::shared::Shared;
use super::versions;
use crate::access::{Access, ChangeError, StampedLimits};
use crate::feature::DataFormat;
use crate::membership::admin::{AdminError, AdminRequest, AdminResponse};
use crate::membership::facts::Facts;

/// Returns the facts that apply `request`, and the response.
pub(super) fn change_access(request: AdminRequest, cx: &Shared) -> Result<AdminUpdate, AdminError> {
    cx.member_ring()?;
    let (current, at) = (&cx.facts.facts().access, cx.mint());
    if !current.is_enforced() {
        // A silent member may still run the first build, which would let everybody in.
        versions::require_known_versions(cx)?;
    }
    let mut response = AdminResponse::AccessChanged;
    let mut access = match request {
        AdminRequest::ChangeUser(change) => {
            let delta = current.change_facts(&change, at)?;
            let mut merged = current.clone();
            merged.merge(&delta);
            let user = merged.user(&change.name).cloned();
            response = AdminResponse::UserChanged(Box::new(
                user.ok_or_else(|| ChangeError::Unknown(change.name.clone()))?,
            ));
            delta
        }
        AdminRequest::RemoveUser(name) => current.removal_facts(&name, at)?,
        AdminRequest::LimitBucket { bucket, changes } => {
            let mut limits = current.limits.get(&bucket).copied().unwrap_or(StampedLimits::UNSET);
            limits.apply(&changes, at);
            Access { limits: [(bucket, limits)].into(), ..Access::default() }
        }
        // Another cluster's reset would remove this cluster's users, and so open it to everybody.
        AdminRequest::MergeAccess(access) => Access { reset_at: None, ..*access },
        _ => Access { reset_at: Some(at), ..Access::default() },
    };
    if cx.facts.facts().common_format() < DataFormat::FOURTH {
        access.group_limits();
    }
    Ok((Facts { access, ..Facts::default() }, response))
}
