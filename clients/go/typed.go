package stator

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"reflect"
	"strconv"
	"time"
)

const (
	defaultPageLimit = 100
	maxPageLimit     = 4096
)

// typed has what counters, sets, maps and sorted sets share.
type typed struct {
	client *Client
	object object
}

// PageOptions select a page of a collection.
type PageOptions struct {
	// Limit is about how many members the page has: 100 by default, and at most 4,096.
	Limit int
	// After is the previous page's Next.
	After string
}

// A Page has some members of a collection. Even a page before the last may be empty.
type Page[T any] struct {
	Members T
	// Next is the After of the next page, or empty after the last one.
	Next string
}

// Delete deletes the object. It isn't repeated after a lost response, since that could remove later updates.
func (t typed) Delete(ctx context.Context) error {
	_, err := t.client.route.sendTo(ctx, t.object, nil, request{method: http.MethodDelete, isUnrepeatable: true})
	return err
}

// Expire lets the existing object expire after ttl, which is rounded up to whole seconds.
func (t typed) Expire(ctx context.Context, ttl time.Duration) error {
	seconds, err := ttlSeconds(ttl)
	if err == nil {
		renew := query{"renew": strconv.FormatInt(seconds, 10)}
		_, err = t.client.route.sendTo(ctx, t.object, renew, request{method: http.MethodPost})
	}
	return err
}

func (t typed) get(ctx context.Context, parameters query) (response, error) {
	return t.client.route.sendTo(ctx, t.object, parameters, request{method: http.MethodGet})
}

// read returns a typed document, or nil if there is none.
func (t typed) read(ctx context.Context, kind Kind, parameters query) ([]byte, error) {
	result, err := t.get(ctx, parameters)
	if err != nil || result.status == http.StatusNotFound {
		return nil, err
	}
	// A strong counter reads as plain digits.
	digits := bytes.TrimPrefix(result.body, []byte("-"))
	isDigits := len(digits) > 0 && len(bytes.TrimLeft(digits, "0123456789")) == 0
	isTyped := result.header.Get("Content-Type") == typedMediaType
	if result.status != http.StatusOK || !isTyped && !isDigits {
		return nil, t.wrongType(kind)
	}
	return result.body, nil
}

// readMember returns the document of one member, or nil if there is none.
func (t typed) readMember(ctx context.Context, kind Kind, name string) ([]byte, error) {
	return t.read(ctx, kind, query{"member": memberParameter(name)})
}

// memberParameter escapes the empty name too, since a query leaves out empty parameters.
func memberParameter(name string) string { return cmp.Or(escape(name), escapePrefix) }

func (t typed) wrongType(kind Kind) *Error {
	err := newError(ErrRefused, "%v is not a %s: use another key", t.object, kind)
	err.Code = "wrong-type"
	return err
}

func readAll[T any](ctx context.Context, t typed, kind Kind, decode func([]byte) (T, error)) (members T, err error) {
	document, err := t.read(ctx, kind, nil)
	if err != nil {
		return members, err
	}
	return decodeCollection(t, kind, document, decode)
}

func readPage[T any](
	ctx context.Context, t typed, kind Kind, options PageOptions, decode func([]byte) (T, error),
) (Page[T], error) {
	limit := strconv.Itoa(cmp.Or(options.Limit, defaultPageLimit))
	result, err := t.get(ctx, query{"limit": limit, "after": options.After})
	if err != nil {
		return Page[T]{}, err
	}
	if result.status == http.StatusNotFound {
		result.body = nil
	}
	members, err := decodeCollection(t, kind, result.body, decode)
	return Page[T]{members, result.header.Get("Stator-Next")}, err
}

// decodeCollection takes nil for an empty collection.
func decodeCollection[T any](t typed, kind Kind, document []byte, decode func([]byte) (T, error)) (members T, err error) {
	if document == nil {
		start, end := kind.brackets()
		document = []byte(start + end)
	}
	if kindOf(document) != kind {
		return members, t.wrongType(kind)
	}
	return decode(document)
}

// update sends a change that may be applied twice.
func (t typed) update(ctx context.Context, update map[string]any) ([]byte, error) {
	// Strong buckets promise atomic updates, and these have no id there.
	return t.post(ctx, update, request{isUnrepeatable: isStrong(t.object.bucket)})
}

// updateOnce sends a change that must not be applied twice.
func (t typed) updateOnce(ctx context.Context, update map[string]any) ([]byte, error) {
	return t.post(ctx, update, request{isUnrepeatable: true})
}

func (t typed) post(ctx context.Context, update map[string]any, req request) (_ []byte, err error) {
	req.method, req.headers = http.MethodPost, headers{"content-type": "application/json"}
	for _, part := range update {
		if part := reflect.ValueOf(part); part.Kind() == reflect.Slice || part.Kind() == reflect.Map {
			req.members += part.Len()
		}
	}
	if req.body, err = encodeJSON(update); err != nil {
		return nil, invalid("the update of %v can't be encoded: %v", t.object, err)
	}
	result, err := t.client.route.sendTo(ctx, t.object, nil, req)
	return result.body, err
}

// removeEach removes the fields of a map or the scores of a sorted set.
func (t typed) removeEach(ctx context.Context, part string, names []string) error {
	if len(names) == 0 {
		return nil
	}
	removals := make(map[string]any, len(names))
	for _, name := range names {
		removals[escape(name)] = nil
	}
	_, err := t.update(ctx, map[string]any{part: removals})
	return err
}
