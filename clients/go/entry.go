package stator

import (
	"slices"
	"strings"
	"time"
)

// An Entry is the state of a key, as one read saw it.
type Entry[T any] struct {
	Key string
	// Raw has the encoded siblings, oldest first. It is empty if the key has no value.
	Raw [][]byte
	// Context is the causal context. A write with the option [Replacing] and this context replaces these values.
	Context string
	// Version is that of a strong key. It is 0 if the key has no value, in other buckets, and in the feed.
	Version uint64
	// Expires is when the last of the values expires, or zero unless all of them do.
	Expires time.Time

	codec Codec[T]
	merge func([]T) T
	// siblings are those of Raw.
	siblings []sibling
}

// Exists reports whether the key has a value.
func (e Entry[T]) Exists() bool { return len(e.Raw) > 0 }

// Values decodes all siblings, oldest first.
func (e Entry[T]) Values() ([]T, error) {
	values := make([]T, len(e.Raw))
	for i, data := range e.Raw {
		var err error
		if values[i], err = e.codec.decode(e.Key, data); err != nil {
			return nil, err
		}
	}
	return values, nil
}

// Value decodes the value, and merges siblings. It fails with [ErrNotFound], [ErrSiblings] or [ErrDecode].
func (e Entry[T]) Value() (T, error) {
	var zero T
	values, err := e.Values()
	switch {
	case err != nil:
		return zero, err
	case len(values) == 0:
		return zero, newError(ErrNotFound, "%q has no value", e.Key)
	case len(values) == 1:
		return values[0], nil
	case e.merge == nil:
		const advice = "give its bucket a merge function, or use Entry.Values"
		return zero, newError(ErrSiblings, "%q has %d concurrent values: %s", e.Key, len(values), advice)
	}
	return e.merge(values), nil
}

// Latest is a merge function that keeps the sibling written last.
func Latest[T any](siblings []T) (latest T) {
	if len(siblings) > 0 {
		latest = siblings[len(siblings)-1]
	}
	return latest
}

// A sibling is one version of a key in a node's JSON.
type sibling struct {
	// Value is nil for a collection whose members come separately.
	Value       []byte
	Deleted     bool
	ContentType string `json:"content_type"`
	Meta        map[string]string
	// Times have a fixed width, so they sort as text.
	WrittenAt string `json:"written_at"`
	ExpiresAt string `json:"expires_at"`
}

// parseExpiry returns zero for a value that never expires.
func parseExpiry(text string) time.Time {
	expires, _ := time.Parse(time.RFC3339, text)
	return expires
}

func (b *Bucket[T]) newEntry(key string, siblings []sibling, context, etag string) Entry[T] {
	entry := Entry[T]{Key: key, Context: context, codec: b.codec, merge: b.merge}
	live := slices.DeleteFunc(slices.Clone(siblings), func(s sibling) bool { return s.Deleted })
	slices.SortStableFunc(live, func(x, y sibling) int { return strings.Compare(x.WrittenAt, y.WrittenAt) })
	entry.siblings = live
	allExpire := true
	for _, s := range live {
		entry.Raw = append(entry.Raw, s.Value)
		expires := parseExpiry(s.ExpiresAt)
		allExpire = allExpire && !expires.IsZero()
		if expires.After(entry.Expires) {
			entry.Expires = expires
		}
	}
	if !allExpire {
		entry.Expires = time.Time{}
	}
	if entry.Exists() && isStrong(b.name) {
		entry.Version = parseVersion(etag)
	}
	return entry
}
