package stator

import (
	"context"
	"encoding/json"
	"time"
)

// A Map has named fields, each of which merges by its own type.
//
// A field is read as a string, a bool, a [json.Number], a []string for a set, or a map[string]any.
type Map struct{ typed }

// Map returns the map at a key. It contacts no node.
func (c *Client) Map(bucket, key string) *Map { return &Map{typed{c, object{bucket, key}}} }

// Get returns all fields.
func (m *Map) Get(ctx context.Context) (map[string]any, error) {
	return readAll(ctx, m.typed, KindMap, decodeMap)
}

// Page returns some fields. The pages are in no particular order.
func (m *Map) Page(ctx context.Context, options PageOptions) (Page[map[string]any], error) {
	return readPage(ctx, m.typed, KindMap, options, decodeMap)
}

// Field returns one field without reading the others, or [ErrNotFound].
func (m *Map) Field(ctx context.Context, name string) (any, error) {
	document, err := m.readMember(ctx, KindMap, name)
	if err != nil {
		return nil, err
	}
	if document == nil {
		return nil, newError(ErrNotFound, "%v has no field %q", m.object, name)
	}
	return decodeField(document)
}

// Set replaces these fields, and keeps the others. A value is a string, a bool, a number with up to 18 decimals,
// a sorted slice of distinct strings (a set), or a map of the first three. Any other is refused with [ErrInvalid].
func (m *Map) Set(ctx context.Context, fields map[string]any) error {
	if len(fields) == 0 {
		return nil
	}
	updates := make(map[string]any, len(fields))
	for name, field := range fields {
		encoded, err := encodeField(field, 0)
		if err != nil {
			return err
		}
		updates[escape(name)] = map[string]any{"set": encoded}
	}
	_, err := m.update(ctx, map[string]any{"fields": updates})
	return err
}

// Remove removes fields.
func (m *Map) Remove(ctx context.Context, names ...string) error {
	return m.removeEach(ctx, "fields", names)
}

// Add adds to a field, never twice, and returns the total that one replica knows.
func (m *Map) Add(ctx context.Context, name string, amount int64) (int64, error) {
	document, err := m.add(ctx, escape(name), amount)
	if err != nil {
		return 0, err
	}
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(document, &fields); err != nil {
		return 0, malformed(err)
	}
	return parseNewTotal(m.object, fields[escape(name)])
}

func (m *Map) add(ctx context.Context, field string, amount int64) ([]byte, error) {
	change := func(verb string, argument any) map[string]any {
		return map[string]any{"fields": map[string]any{field: map[string]any{verb: argument}}}
	}
	if !isStrong(m.object.bucket) {
		// A deleted or expired map forgets its ids, so a running tally would bring its old total back.
		document, err := m.post(ctx, change("tally", firstTally(amount, time.Now())), request{isHarmlessIfLate: true})
		if !hasCode(err, "too-many-entries") {
			return document, err
		}
	}
	return m.updateOnce(ctx, change("add", amount))
}
