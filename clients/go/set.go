package stator

import "context"

// A Set is a set of strings that merges itself.
type Set struct{ typed }

// Set returns the set at a key. It contacts no node.
func (c *Client) Set(bucket, key string) *Set { return &Set{typed{c, object{bucket, key}}} }

// Get returns all members, sorted.
func (s *Set) Get(ctx context.Context) ([]string, error) {
	return readAll(ctx, s.typed, KindSet, decodeSet)
}

// Page returns some members. The pages are in no particular order.
func (s *Set) Page(ctx context.Context, options PageOptions) (Page[[]string], error) {
	return readPage(ctx, s.typed, KindSet, options, decodeSet)
}

// Has reports whether this is a member, without reading the others.
func (s *Set) Has(ctx context.Context, member string) (bool, error) {
	document, err := s.readMember(ctx, KindSet, member)
	if document != nil && string(document) != "true" {
		return false, s.wrongType(KindSet)
	}
	return document != nil, err
}

// Add inserts members. An insertion wins over a concurrent removal.
func (s *Set) Add(ctx context.Context, members ...string) error {
	return s.change(ctx, "insert", members)
}

// Remove removes members.
func (s *Set) Remove(ctx context.Context, members ...string) error {
	return s.change(ctx, "remove", members)
}

func (s *Set) change(ctx context.Context, verb string, members []string) error {
	if len(members) == 0 {
		return nil
	}
	_, err := s.update(ctx, map[string]any{verb: convertAll(members, escape)})
	return err
}
