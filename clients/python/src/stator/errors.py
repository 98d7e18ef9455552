"""Errors. A failed request is either refused or indeterminate."""


class StatorError(Exception):
    """Base of all errors. `status` and `code` (such as `wrong-type`) are set if a node responded."""

    def __init__(self, message: str, status: int | None = None, code: str | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


class IndeterminateError(StatorError):
    """The write may have been applied, or may appear later."""


class RefusedError(StatorError):
    """Nothing was written."""


class UnavailableError(RefusedError):
    """No node could execute the request in time. It is safe to try again."""


class AccessError(RefusedError):
    """The credentials are missing or wrong, or the user lacks a right."""


class ConditionFailedError(RefusedError):
    """A strong key has another version, or has seen a higher fencing token."""

    version: int = 0
    """The key's version; 0 if it has no value."""


class PositionExpiredError(RefusedError):
    """The feed can't continue from this position. Discard your copy, and start without one."""


class BatchError(StatorError):
    """Some writes of a batch have failed. The others were applied."""

    def __init__(self, message: str, errors: "dict[str, StatorError] | None" = None) -> None:
        super().__init__(message)
        self.errors = errors or {}
        """By key. Each is refused or indeterminate."""


class LockHeldError(RefusedError):
    """Somebody else holds the lock."""


class LockLostError(StatorError):
    """The lock expired or was deleted before its release, so another holder may have overlapped."""


class SiblingsError(StatorError):
    """The key has concurrent values, and no merge function was given."""


class DecodeError(StatorError):
    """A stored value doesn't fit the bucket's codec."""
