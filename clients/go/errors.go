package stator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// The outcomes of a failed request. Test for them with [errors.Is].
var (
	// ErrIndeterminate means that the write may have been applied, or may appear later.
	ErrIndeterminate = errors.New("stator: the write may have been applied")
	// ErrRefused means that nothing was written.
	ErrRefused = errors.New("stator: refused")
)

// Reasons for a refusal. Each also matches [ErrRefused].
var (
	// ErrUnavailable means that no node could execute the request in time. It is safe to try again.
	ErrUnavailable = fmt.Errorf("%w: no node is available", ErrRefused)
	// ErrAccess means that the credentials are missing or wrong, or that the user lacks a permission.
	ErrAccess = fmt.Errorf("%w: access denied", ErrRefused)
	// ErrConditionFailed means that a strong key has another version, or has seen a higher fencing token.
	ErrConditionFailed = fmt.Errorf("%w: the condition has failed", ErrRefused)
	// ErrPositionExpired means that a feed can't continue. Discard your copy, and start without a position.
	ErrPositionExpired = fmt.Errorf("%w: the position has expired", ErrRefused)
	// ErrLockHeld means that somebody else holds the lock.
	ErrLockHeld = fmt.Errorf("%w: the lock is held", ErrRefused)
	// ErrInvalid means that the client has refused an argument, such as a value that it can't store exactly.
	ErrInvalid = fmt.Errorf("%w: invalid argument", ErrRefused)
)

// Other errors.
var (
	// ErrNotFound means that a key, a field or a member has no value.
	ErrNotFound = errors.New("stator: not found")
	// ErrSiblings means that a key has concurrent values, and its bucket has no merge function.
	ErrSiblings = errors.New("stator: the key has siblings")
	// ErrDecode means that a stored value doesn't fit the bucket's codec or the Go type.
	ErrDecode = errors.New("stator: the value can't be decoded")
	// ErrLockLost means that a lock expired or was deleted before its release, so another holder may have overlapped.
	ErrLockLost = errors.New("stator: the lock was lost")
	// ErrClosed means that the client was closed. Like a context's error, it accompanies an outcome.
	ErrClosed = errors.New("the client is closed")
)

// Error has the details of a failure. Get it with [errors.As].
type Error struct {
	// Status is the HTTP status, if a node responded.
	Status int
	// Code is the type of the node's problem, such as "wrong-type".
	Code string
	// Version is the key's version after [ErrConditionFailed], or 0 if it has no value.
	Version uint64

	kind    error
	cause   error
	message string
}

func (e *Error) Error() string { return "stator: " + e.message }

// Unwrap returns one of the package's errors, and the cause if there is one.
func (e *Error) Unwrap() []error {
	if e.cause == nil {
		return []error{e.kind}
	}
	return []error{e.kind, e.cause}
}

// isTransient reports whether another attempt might succeed.
func (e *Error) isTransient() bool {
	return e != nil && (e.kind == ErrUnavailable || e.kind == ErrIndeterminate)
}

func (e *Error) isInDoubt() bool { return e != nil && e.kind == ErrIndeterminate }

// reworded returns a copy with another kind and message.
func (e *Error) reworded(kind error, format string, args ...any) *Error {
	other := *e
	other.kind, other.message = kind, fmt.Sprintf(format, args...)
	return &other
}

func newError(kind error, format string, args ...any) *Error {
	return &Error{kind: kind, message: fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) *Error { return newError(ErrInvalid, format, args...) }

// interrupted is the error of an operation whose context or client has ended. last is its latest failure, or nil.
func interrupted(cause error, last *Error) *Error {
	var err *Error
	switch {
	case last.isInDoubt():
		err = last.reworded(ErrIndeterminate, "%v, and the write may have been applied: %s", cause, last.message)
	case last != nil:
		err = last.reworded(ErrRefused, "%v: %s", cause, last.message)
	default:
		err = newError(ErrRefused, "%v", cause)
	}
	err.cause = cause
	return err
}

// details returns the *Error in err, which every error of a request has.
func details(err error) *Error {
	var found *Error
	errors.As(err, &found)
	return found
}

func hasCode(err error, code string) bool {
	return errors.Is(err, ErrRefused) && details(err).Code == code
}

// A BatchError reports that some writes of a batch have failed. The others were applied.
type BatchError struct {
	// Errors has the failures by key. Each is refused or indeterminate.
	Errors map[string]error
}

func (e *BatchError) Error() string {
	if len(e.Errors) == 0 {
		return "stator: a batch has failed"
	}
	key := slices.Min(slices.Collect(maps.Keys(e.Errors)))
	return fmt.Sprintf("stator: %d writes of a batch have failed, such as %q: %v", len(e.Errors), key, e.Errors[key])
}

// Is matches [ErrIndeterminate], [ErrClosed] and a context's error if any write does. It never matches
// [ErrRefused], since other writes may have been applied.
func (e *BatchError) Is(target error) bool {
	switch target {
	case ErrIndeterminate, ErrClosed, context.Canceled, context.DeadlineExceeded:
		for _, err := range e.Errors {
			if errors.Is(err, target) {
				return true
			}
		}
	}
	return false
}
