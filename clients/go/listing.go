package stator

import (
	"context"
	"iter"
	"net/http"
	"strconv"
)

// A Range selects the keys of a listing. The zero value selects all of them, in the order of their bytes.
type Range struct {
	Prefix string
	// Start is the lowest key, in either order.
	Start string
	// End is the lowest key that is too high, in either order.
	End   string
	Order Order
	// After is the Cursor of the last key that was seen.
	After string
	// Limit is the maximum number of keys, or 0 for all.
	Limit int
}

// A ListedKey is a key of a listing.
type ListedKey struct {
	Key string
	// Cursor is the After of a range that continues after this key.
	Cursor string
}

// A ListedEntry is a key of a listing, with its state.
type ListedEntry[T any] struct {
	Entry[T]
	// Cursor is the After of a range that continues after this key.
	Cursor string
}

// Keys yields a range of keys, and continues on another node if its node fails. An error is the last item.
func (b *Bucket[T]) Keys(ctx context.Context, keys Range) iter.Seq2[ListedKey, error] {
	return func(yield func(ListedKey, error) bool) {
		err := b.list(ctx, keys, nil, func(listed *line) (bool, error) {
			return yield(ListedKey{listed.Key, listed.Cursor}, nil), nil
		})
		if err != nil {
			yield(ListedKey{}, err)
		}
	}
}

// Entries is like [Bucket.Keys], with each key's entry. Collections are complete, whatever their size.
func (b *Bucket[T]) Entries(ctx context.Context, keys Range) iter.Seq2[ListedEntry[T], error] {
	return func(yield func(ListedEntry[T], error) bool) {
		err := b.list(ctx, keys, query{"values": "true"}, func(listed *line) (bool, error) {
			entry, err := b.listedEntry(ctx, listed)
			// The key may have lost its value since it was listed.
			if err != nil || !entry.Exists() {
				return true, err
			}
			return yield(ListedEntry[T]{entry, listed.Cursor}, nil), nil
		})
		if err != nil {
			yield(ListedEntry[T]{}, err)
		}
	}
}

func (b *Bucket[T]) list(ctx context.Context, keys Range, parameters query, receive func(*line) (bool, error)) error {
	if keys.Limit < 0 {
		return invalid("the limit must be positive, or 0 for all keys")
	}
	parameters = b.quorums.query().with(parameters)
	parameters = parameters.with(query{"w": "", "prefix": keys.Prefix, "start": keys.Start, "end": keys.End})
	if keys.Order == Descending {
		parameters["order"] = keys.Order.parameter()
	}
	// Like any read, it leaves a frozen node early, and allows more time after each timeout.
	timeout := b.client.route.timeout
	listing := &stream{client: b.client, maxSilence: share(ctx, timeout), maxSilenceLimit: timeout}
	listing.nextRequest = func() (request, error) {
		path, err := target("kv", b.name, parameters.with(query{"after": keys.After, "limit": formatCount(keys.Limit)}))
		// A proxy may turn a cut connection into a proper end.
		return request{method: http.MethodGet, target: path, headers: headers{endMark: "true"}}, err
	}
	listing.receive = func(listed *line) (bool, error) {
		if listed.End {
			return false, nil
		}
		listing.progressed()
		isLast := keys.Limit == 1
		keys.After, keys.Limit = listed.Cursor, max(0, keys.Limit-1)
		goesOn, err := receive(listed)
		return goesOn && !isLast, err
	}
	return listing.run(ctx)
}

func (b *Bucket[T]) listedEntry(ctx context.Context, listed *line) (Entry[T], error) {
	if listed.Paged == "" {
		return b.newEntry(listed.Key, listed.Values, listed.Context, listed.ETag), nil
	}
	whole, after := assembly{line: listed}, ""
	for {
		parameters := query{"limit": strconv.Itoa(maxPageLimit), "after": after}
		page, err := b.send(ctx, listed.Key, parameters, request{method: http.MethodGet})
		if err != nil && !hasCode(err, "wrong-type") {
			return Entry[T]{}, err
		}
		after = page.header.Get("Stator-Next")
		if page.status != http.StatusOK || !whole.add(page.body) || after == "" && len(whole.parts) == 0 {
			// The key holds no such collection any more.
			return b.GetEntry(ctx, listed.Key)
		}
		if after == "" {
			siblings, err := whole.siblings()
			return b.newEntry(listed.Key, siblings, listed.Context, listed.ETag), err
		}
	}
}

// DeletePrefix deletes the keys that begin with prefix, and returns their number. progress, unless nil, gets that
// number so far.
//
// It isn't atomic, and isn't repeated once begun, since that could remove later writes. If it stops midway, it fails
// with [ErrIndeterminate], and another call deletes the rest.
func (b *Bucket[T]) DeletePrefix(ctx context.Context, prefix string, progress func(deleted int64)) (int64, error) {
	if prefix == "" {
		return 0, invalid("the prefix must not be empty: to delete all keys, drop the bucket")
	}
	var deleted int64
	timeout := b.client.route.timeout
	deletion := &stream{client: b.client, maxSilence: timeout, maxSilenceLimit: timeout}
	deletion.nextRequest = func() (request, error) {
		path, err := target("kv", b.name, b.client.route.forWrite(b.name, b.quorums.query().with(query{"prefix": prefix})))
		return request{method: http.MethodDelete, target: path}, err
	}
	deletion.receive = func(report *line) (bool, error) {
		deleted, deletion.isUnrepeatable = report.Deleted, true
		if progress != nil {
			progress(deleted)
		}
		return !report.Done, nil
	}
	err := deletion.run(ctx)
	if err != nil && deletion.isUnrepeatable {
		const format = "the deletion stopped after at least %d keys: %s"
		return deleted, details(err).reworded(ErrIndeterminate, format, deleted, details(err).message)
	}
	return deleted, err
}
