/** Base of all errors. `status` and `code` (such as `wrong-type`) are set if a node responded. */
export class StatorError extends Error {
  constructor(
    message: string,
    readonly status?: number,
    readonly code?: string,
  ) {
    super(message);
    this.name = new.target.name;
  }
}

/** The write may have been applied, or may appear later. */
export class IndeterminateError extends StatorError {}

/** Nothing was written. */
export class RefusedError extends StatorError {}

/** No node could execute the request in time. It is safe to try again. */
export class UnavailableError extends RefusedError {}

/** The credentials are missing or wrong, or the user lacks a right. */
export class AccessError extends RefusedError {}

/** A strong key has another version, or has seen a higher fencing token. */
export class ConditionFailedError extends RefusedError {
  /** The key's version; 0 if it has no value. */
  version = 0;
}

/** The feed can't continue from this position. Discard your copy, and start without one. */
export class PositionExpiredError extends RefusedError {}

/** Some writes of a batch have failed. The others were applied. */
export class BatchError extends StatorError {
  constructor(
    message: string,
    /** By key. Each is refused or indeterminate. */
    readonly errors: Map<string, StatorError>,
  ) {
    super(message);
  }
}

/** Somebody else holds the lock. */
export class LockHeldError extends RefusedError {}

/** The lock expired or was deleted before its release, so another holder may have overlapped. */
export class LockLostError extends StatorError {}

/** The key has concurrent values, and no merge function was given. */
export class SiblingsError extends StatorError {}

/** A stored value doesn't fit the bucket's codec. */
export class DecodeError extends StatorError {}

/** The request has succeeded, but a number doesn't fit the method's return type. Don't repeat an increment. */
export class PrecisionError extends StatorError {
  constructor(
    message: string,
    /** The exact total or field, as a decimal. */
    readonly total: string,
  ) {
    super(message);
  }
}

/** The client was closed. */
export class ClosedError extends StatorError {}
