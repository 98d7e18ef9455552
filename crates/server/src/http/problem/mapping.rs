//! Converts node errors to problems. This is the only place where they are mapped to HTTP statuses.

use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};
use serde_json::json;
use stator_core::access::{ChangeError, Denied};
use stator_core::membership::admin::AdminError;
use stator_core::object::NameError;
use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::types::TypeError;
use stator_db::Error;

use super::{Intent, Kind, Problem, kind};

impl From<NameError> for Problem {
    fn from(error: NameError) -> Self {
        let kind = match error {
            NameError::Empty { kind: "bucket" } => kind::BUCKET_EMPTY,
            NameError::Empty { .. } => kind::KEY_EMPTY,
            NameError::TooLong { kind: "bucket", .. } => kind::BUCKET_TOO_LARGE,
            NameError::TooLong { .. } => kind::KEY_TOO_LARGE,
        };
        Self::new(kind, error.to_string())
    }
}

/// The `WWW-Authenticate` value, listing the supported schemes.
pub(crate) fn auth_schemes() -> HeaderValue {
    HeaderValue::from_static("Basic realm=\"Stator\", charset=\"UTF-8\", Bearer")
}

impl From<&Denied> for Problem {
    fn from(denied: &Denied) -> Self {
        let kind = match denied {
            Denied::NotSignedIn(_) | Denied::NoUser | Denied::NoUsersYet | Denied::SignedOut(_) => {
                kind::NOT_SIGNED_IN
            }
            Denied::UsersUnknown => kind::NOT_MEMBER,
            Denied::NoPermission { .. } => kind::PERMISSION_DENIED,
            Denied::RateLimited { .. } => kind::RATE_LIMITED,
            Denied::Full { .. } => kind::BUCKET_FULL,
            Denied::TooLarge { .. } => kind::OBJECT_TOO_LARGE,
            Denied::TooManyBuckets { .. } => kind::TOO_MANY_BUCKETS,
            Denied::TooManyFeeds { .. } => kind::OVERLOADED,
        };
        let problem = Self::new(kind, denied.to_string());
        match kind.status {
            401 => problem.with_header(WWW_AUTHENTICATE, auth_schemes()),
            // A full bucket stays full until objects are deleted, so suggest a long delay.
            429 if matches!(denied, Denied::Full { .. }) => {
                problem.with_header(RETRY_AFTER, HeaderValue::from_static("60"))
            }
            429 if let Denied::RateLimited { retry_after_secs, .. } = denied => {
                problem.with_header(RETRY_AFTER, HeaderValue::from(*retry_after_secs))
            }
            _ => problem,
        }
    }
}

impl Problem {
    pub(crate) fn from_read(error: Error) -> Self {
        Self::from_db(error, Intent::Read)
    }

    pub(crate) fn from_write(error: impl Into<Error>) -> Self {
        Self::from_db(error.into(), Intent::Write)
    }

    fn from_db(error: Error, intent: Intent) -> Self {
        let kind = match error {
            Error::Request(error) => return Self::from_request(error, intent),
            Error::UnexpectedResponse => return Self::unexpected_response(intent),
            Error::TooLarge { bytes, limit } => {
                let detail =
                    format!("the value has {bytes} bytes, but {} is {}", limit.bytes, limit.name);
                return Self::new(kind::OBJECT_TOO_LARGE, detail);
            }
            Error::OverBudget => kind::TYPED_INVALID,
            Error::Contended => kind::REFUSED,
            Error::NotStrong => kind::UNSUPPORTED,
            Error::NotInteger => kind::QUERY_INVALID,
            Error::NotFound => kind::NOT_FOUND,
            Error::NotRenewable | Error::NoMembers => kind::WRONG_TYPE,
        };
        Self::new(kind, error.to_string())
    }

    pub(crate) fn from_request(error: RequestError, intent: Intent) -> Self {
        if let RequestError::Denied(denied) = &error {
            return (&**denied).into();
        }
        let mut detail = error.to_string();
        if intent == Intent::Write
            && matches!(
                error,
                RequestError::NotEnoughReplicas { .. } | RequestError::NotEnoughRegions { .. }
            )
        {
            detail.push_str("; nothing was written");
        }
        Self::new(request_kind(&error, intent), detail).with_outcome(error.outcome())
    }

    /// Converts an admin error. For a stale version, [`crate::http::cluster`] adds the current plan, since it
    /// knows the node names.
    pub(crate) fn from_admin(error: &AdminError) -> Self {
        if let AdminError::Denied(denied) = error {
            return (&**denied).into();
        }
        let problem = Self::new(admin_kind(error), error.to_string());
        match error {
            AdminError::Unreachable { names } => {
                problem.with_outcome(Outcome::Indeterminate).with_member("nodes", json!(names))
            }
            AdminError::NoMajority { names } | AdminError::Unconfirmed { names, .. } => {
                problem.with_outcome(Outcome::Refused).with_member("nodes", json!(names))
            }
            AdminError::Undecided { .. } => problem.with_outcome(Outcome::Indeterminate),
            AdminError::Superseded { chosen } => problem.with_member("version", json!(chosen.0)),
            AdminError::ChangeInProgress { version, partitions_left, names } => problem
                .with_member("version", json!(version.0))
                .with_member("partitions_left", json!(partitions_left))
                .with_member("nodes", json!(names)),
            _ => problem,
        }
    }

    /// Adds headers to the problem's response.
    pub(crate) fn extend_headers(mut self, headers: &HeaderMap) -> Self {
        self.headers.extend(headers.iter().map(|(name, value)| (name.clone(), value.clone())));
        self
    }
}

fn request_kind(error: &RequestError, intent: Intent) -> Kind {
    match error {
        RequestError::Context(_) => kind::CONTEXT_INVALID,
        RequestError::Quorum(_) => kind::IMPOSSIBLE_QUORUM,
        RequestError::NotEnoughReplicas { .. } | RequestError::NotEnoughRegions { .. } => {
            kind::NOT_ENOUGH_REPLICAS
        }
        RequestError::TooManySiblings { .. } => kind::TOO_MANY_SIBLINGS,
        RequestError::Overloaded | RequestError::NoMemory => kind::OVERLOADED,
        RequestError::Moving { .. } => kind::MOVING,
        RequestError::NotMember => kind::NOT_MEMBER,
        RequestError::Expired | RequestError::Stalled => kind::EXPIRED,
        RequestError::Indeterminate { .. } => kind::INDETERMINATE,
        // A delete without a context reads first. If that read fails, nothing was written, so avoid a 504,
        // which would imply an unknown outcome.
        RequestError::ReadTimeout { .. } if intent == Intent::Write => kind::READ_REFUSED,
        RequestError::ReadTimeout { .. } => kind::READ_TIMEOUT,
        RequestError::Damaged(_) => kind::DAMAGED,
        RequestError::Changed { .. } | RequestError::Overtaken => kind::CONDITION_FAILED,
        RequestError::Converted => kind::DATABASE_STRONG,
        RequestError::MajorityOnly => kind::QUERY_INVALID,
        RequestError::Type(TypeError::WrongType { .. }) => kind::WRONG_TYPE,
        RequestError::Type(TypeError::NotANumber | TypeError::Overflow) => kind::NOT_A_NUMBER,
        RequestError::Type(TypeError::Full) => kind::TOO_MANY_ENTRIES,
        RequestError::Type(TypeError::Invalid(_)) => kind::TYPED_INVALID,
        RequestError::Type(TypeError::Unsupported(_)) => kind::OLD_NODES,
        other if other.outcome() == Outcome::Indeterminate => kind::INDETERMINATE,
        _ => kind::REFUSED,
    }
}

fn admin_kind(error: &AdminError) -> Kind {
    match error {
        AdminError::NotMember => kind::NOT_MEMBER,
        AdminError::StaleVersion { .. } | AdminError::Superseded { .. } => kind::STALE_VERSION,
        AdminError::Danger { .. } => kind::DATA_LOSS,
        AdminError::NothingStaged => kind::NOTHING_STAGED,
        AdminError::NothingToCancel => kind::NOTHING_TO_CANCEL,
        AdminError::Plan(_) | AdminError::ZoneMissing { .. } => kind::PLAN_IMPOSSIBLE,
        AdminError::ChangeInProgress { .. } => kind::CHANGE_IN_PROGRESS,
        AdminError::MajorityAlive { .. } | AdminError::SecretMismatch { .. } => {
            kind::MAJORITY_REACHABLE
        }
        AdminError::Unreachable { .. }
        | AdminError::Undecided { .. }
        | AdminError::NoMajority { .. }
        | AdminError::Unconfirmed { .. } => kind::UNREACHABLE,
        AdminError::UnknownBucket(_) => kind::BUCKET_UNKNOWN,
        AdminError::NotEmpty { .. } => kind::NOT_EMPTY,
        AdminError::InvalidChange(_) => kind::CHANGE_INVALID,
        AdminError::Unsupported(_) => kind::UNSUPPORTED,
        AdminError::BucketFixed { .. } => kind::BUCKET_FIXED,
        AdminError::InvalidBucket(_) => kind::BUCKET_INVALID,
        AdminError::User(ChangeError::Exists(_)) => kind::USER_EXISTS,
        AdminError::User(ChangeError::Unknown(_)) => kind::USER_UNKNOWN,
        AdminError::User(_) => kind::USER_INVALID,
        AdminError::FormatUnsupported { .. }
        | AdminError::RegionsUnsupported { .. }
        | AdminError::OldFormat { .. }
        | AdminError::HaltUnsupported { .. }
        | AdminError::VersionUnknown { .. } => kind::OLD_NODES,
        AdminError::Busy => kind::COMMIT_IN_PROGRESS,
        _ => kind::INTERNAL,
    }
}
