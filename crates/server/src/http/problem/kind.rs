//! The table of problem kinds, with their slugs, statuses and titles.

/// A kind of problem. Its slug is the last segment of the `type` URI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    pub(crate) status: u16,
    pub(crate) slug: &'static str,
    pub(crate) title: &'static str,
}

const fn kind(status: u16, slug: &'static str, title: &'static str) -> Kind {
    Kind { status, slug, title }
}

pub(crate) const BATCH_MALFORMED: Kind = kind(400, "batch-malformed", "The batch is malformed");
pub(crate) const BODY_INCOMPLETE: Kind =
    kind(400, "body-incomplete", "The request body is incomplete");
pub(crate) const BODY_MALFORMED: Kind =
    kind(400, "body-malformed", "The request body is malformed");
pub(crate) const BUCKET_EMPTY: Kind = kind(400, "bucket-empty", "The bucket name is empty");
pub(crate) const BUCKET_INVALID: Kind =
    kind(400, "bucket-invalid", "The bucket properties are invalid");
pub(crate) const CHANGE_INVALID: Kind = kind(400, "change-invalid", "The change can't be staged");
pub(crate) const CONDITION_INVALID: Kind =
    kind(400, "condition-invalid", "The condition is invalid");
pub(crate) const UNCONFIRMED: Kind = kind(400, "unconfirmed", "The request must be confirmed");
pub(crate) const CONTEXT_INVALID: Kind = kind(400, "context-invalid", "The context is invalid");
pub(crate) const CURSOR_INVALID: Kind = kind(400, "cursor-invalid", "The cursor is invalid");
pub(crate) const DEADLINE_INVALID: Kind = kind(400, "deadline-invalid", "The deadline is invalid");
pub(crate) const POSITION_INVALID: Kind = kind(400, "position-invalid", "The position is invalid");
pub(crate) const HOST_INVALID: Kind = kind(400, "host-invalid", "Not exactly one Host header");
pub(crate) const HTTP_VERSION: Kind = kind(400, "http-version", "This listing needs HTTP/1.1");
pub(crate) const KEY_EMPTY: Kind = kind(400, "key-empty", "The key is empty");
pub(crate) const METADATA_INVALID: Kind = kind(400, "metadata-invalid", "The metadata is invalid");
pub(crate) const NODE_UNKNOWN: Kind = kind(400, "node-unknown", "No such node");
pub(crate) const PATH_MALFORMED: Kind = kind(400, "path-malformed", "The path is malformed");
pub(crate) const PROPERTY_INVALID: Kind = kind(400, "property-invalid", "Invalid property value");
pub(crate) const PROPERTY_UNKNOWN: Kind = kind(400, "property-unknown", "Unknown property");
pub(crate) const QUERY_INVALID: Kind = kind(400, "query-invalid", "Invalid query parameter");
pub(crate) const QUERY_UNKNOWN: Kind = kind(400, "query-unknown", "Unknown query parameter");
pub(crate) const TYPED_INVALID: Kind =
    kind(400, "typed-invalid", "The request for a typed object is invalid");
pub(crate) const TTL_INVALID: Kind = kind(400, "ttl-invalid", "The time to live is invalid");

pub(crate) const UNAUTHORIZED: Kind = kind(401, "unauthorized", "Administration requires a token");
pub(crate) const NOT_SIGNED_IN: Kind = kind(401, "not-signed-in", "Sign in first");
pub(crate) const WRONG_PASSWORD: Kind =
    kind(401, "wrong-password", "The user, the password or the token is wrong");
pub(crate) const PERMISSION_DENIED: Kind =
    kind(403, "no-right", "The user has no right to do this");
pub(crate) const USER_UNKNOWN: Kind = kind(404, "user-unknown", "No such user");
pub(crate) const USER_INVALID: Kind =
    kind(400, "user-invalid", "The user can't be changed like this");
pub(crate) const USER_EXISTS: Kind = kind(409, "user-exists", "The user exists");
pub(crate) const LOCKED_OUT: Kind =
    kind(409, "locked-out", "Nobody could administer the cluster any more");
pub(crate) const OLD_NODES: Kind = kind(409, "old-nodes", "Some nodes run an older version");
/// Older backup commands repeat a request after any status but 401 and 403.
pub(crate) const OLD_CLIENT: Kind = kind(403, "old-client", "The client is too old for this data");
pub(crate) const BUCKET_FULL: Kind = kind(429, "bucket-full", "The bucket has reached its size");
pub(crate) const RATE_LIMITED: Kind = kind(429, "too-fast", "Too many requests a second");
pub(crate) const FORBIDDEN: Kind = kind(403, "forbidden", "The token is wrong");
pub(crate) const ADMIN_DISABLED: Kind =
    kind(403, "administration-disabled", "Administration is disabled on this address");
pub(crate) const FOREIGN_HOST: Kind = kind(403, "foreign-host", "The Host is not allowed");
pub(crate) const FOREIGN_ORIGIN: Kind = kind(403, "foreign-origin", "The Origin is not allowed");
pub(crate) const BUCKET_UNKNOWN: Kind = kind(404, "bucket-unknown", "No such bucket");
pub(crate) const NO_SUCH_PATH: Kind = kind(404, "no-such-path", "No such path");
pub(crate) const NOT_FOUND: Kind = kind(404, "not-found", "Not found");
pub(crate) const METHOD_NOT_ALLOWED: Kind =
    kind(405, "method-not-allowed", "The method is not allowed here");
pub(crate) const BODY_TIMEOUT: Kind =
    kind(408, "body-timeout", "The request body did not arrive in time");

pub(crate) const BUCKET_FIXED: Kind =
    kind(409, "bucket-fixed", "Fixed when the bucket was created");
pub(crate) const TOO_MANY_BUCKETS: Kind =
    kind(409, "too-many-buckets", "The cluster has reached its limit of buckets");
pub(crate) const COMMIT_IN_PROGRESS: Kind =
    kind(409, "commit-under-way", "Another commit is in progress");
pub(crate) const MAJORITY_REACHABLE: Kind =
    kind(409, "majority-lives", "A majority of the members can be reached");
pub(crate) const CHANGE_IN_PROGRESS: Kind =
    kind(409, "change-under-way", "Partitions are still moving to their new owners");
pub(crate) const NOT_EMPTY: Kind = kind(409, "not-empty", "The database has keys");
pub(crate) const DATABASE_STRONG: Kind =
    kind(409, "database-strong", "The Redis database is strong");
pub(crate) const RESCUE_CONFLICT: Kind =
    kind(409, "rescue-conflict", "The row can't be merged safely");
pub(crate) const NOTHING_STAGED: Kind = kind(409, "nothing-staged", "Nothing is staged");
pub(crate) const PLAN_IMPOSSIBLE: Kind =
    kind(409, "plan-impossible", "The staged changes can't be planned");
pub(crate) const NOTHING_TO_CANCEL: Kind =
    kind(409, "nothing-to-cancel", "No change is in progress");
pub(crate) const PLAN_TOO_LARGE: Kind =
    kind(409, "plan-too-large", "The plan doesn't fit on the disks");
pub(crate) const DATA_LOSS: Kind = kind(409, "data-loss", "Data would be lost");
pub(crate) const NOT_A_NUMBER: Kind = kind(409, "not-a-number", "The value can't be added to");
pub(crate) const WRONG_TYPE: Kind = kind(409, "wrong-type", "The object has another type");
pub(crate) const STALE_VERSION: Kind = kind(409, "stale-version", "Stale ring version");

pub(crate) const POSITION_EXPIRED: Kind = kind(410, "position-expired", "The position is too old");
pub(crate) const CONDITION_FAILED: Kind =
    kind(412, "condition-failed", "The condition does not hold");

pub(crate) const BATCH_TOO_LARGE: Kind = kind(413, "batch-too-large", "The batch is too large");
pub(crate) const BODY_TOO_LARGE: Kind = kind(413, "body-too-large", "The body is too large");
pub(crate) const BUCKET_TOO_LARGE: Kind =
    kind(413, "bucket-too-large", "The bucket name is too long");
pub(crate) const KEY_TOO_LARGE: Kind = kind(413, "key-too-large", "The key is too long");
pub(crate) const OBJECT_TOO_LARGE: Kind = kind(413, "object-too-large", "The object is too large");
pub(crate) const CODING_UNSUPPORTED: Kind =
    kind(415, "coding-unsupported", "Content-Encoding is not supported");
pub(crate) const IMPOSSIBLE_QUORUM: Kind = kind(422, "impossible-quorum", "Impossible quorum");
pub(crate) const KEY_REUSED: Kind =
    kind(422, "idempotency-key-reused", "The Idempotency-Key belongs to another request");
pub(crate) const TOO_MANY_ENTRIES: Kind =
    kind(429, "too-many-entries", "Too many writers or nested members");
pub(crate) const TOO_MANY_SIBLINGS: Kind = kind(429, "too-many-siblings", "Too many siblings");
pub(crate) const METADATA_TOO_LARGE: Kind =
    kind(431, "metadata-too-large", "The metadata is too large");

pub(crate) const INTERNAL: Kind = kind(500, "internal", "Internal error");
pub(crate) const UNSUPPORTED: Kind = kind(501, "not-built", "Not supported");
pub(crate) const DAMAGED: Kind = kind(503, "damaged", "The object can't be read here");
pub(crate) const EXPIRED: Kind =
    kind(503, "expired", "The deadline passed before the request started");
pub(crate) const MOVING: Kind = kind(503, "moving", "The partition is about to change owners");
pub(crate) const NOT_ENOUGH_REPLICAS: Kind =
    kind(503, "not-enough-replicas", "Not enough healthy replicas");
pub(crate) const NOT_MEMBER: Kind = kind(503, "not-member", "Not a member of a cluster");
pub(crate) const NOT_READY: Kind = kind(503, "not-ready", "Not ready");
/// A 503, so that clients go on to their next node.
pub(crate) const OTHER_CLUSTER: Kind =
    kind(503, "other-cluster", "The node belongs to another cluster");
pub(crate) const OVERLOADED: Kind = kind(503, "overloaded", "Overloaded");
pub(crate) const READ_REFUSED: Kind =
    kind(503, "read-timeout", "Too few replicas could be read before the write");
pub(crate) const REFUSED: Kind = kind(503, "refused", "Refused");
pub(crate) const INDETERMINATE: Kind =
    kind(504, "indeterminate", "The write may or may not appear");
pub(crate) const READ_TIMEOUT: Kind = kind(504, "read-timeout", "Too few replicas answered");
pub(crate) const UNREACHABLE: Kind = kind(504, "unreachable", "Nodes did not answer in time");
