package stator

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// A Bucket has keys with values of one type. If its name begins with "strong.", its keys are linearizable.
type Bucket[T any] struct {
	client  *Client
	name    string
	codec   Codec[T]
	merge   func([]T) T
	quorums Quorums
}

// NewBucket returns a bucket of JSON values. It contacts no node: the first write creates the bucket.
func NewBucket[T any](client *Client, name string) *Bucket[T] {
	return &Bucket[T]{client: client, name: name, codec: JSON[T]()}
}

// WithCodec returns a copy that encodes values with this codec.
func (b *Bucket[T]) WithCodec(codec Codec[T]) *Bucket[T] {
	other := *b
	other.codec = codec
	return &other
}

// WithMerge returns a copy that turns siblings, given oldest first, into one value with this function.
func (b *Bucket[T]) WithMerge(merge func(siblings []T) T) *Bucket[T] {
	other := *b
	other.merge = merge
	return &other
}

// WithQuorums returns a copy whose requests override the bucket's quorums.
func (b *Bucket[T]) WithQuorums(quorums Quorums) *Bucket[T] {
	other := *b
	other.quorums = quorums
	return &other
}

// Name returns the bucket's name.
func (b *Bucket[T]) Name() string { return b.name }

// Get returns a key's value, merged if it has siblings, or [ErrNotFound].
func (b *Bucket[T]) Get(ctx context.Context, key string) (value T, err error) {
	entry, err := b.GetEntry(ctx, key)
	if err != nil {
		return value, err
	}
	return entry.Value()
}

// GetEntry returns a key's siblings, context, version and expiry. A missing key has an entry too.
func (b *Bucket[T]) GetEntry(ctx context.Context, key string) (Entry[T], error) {
	result, err := b.send(ctx, key, nil, request{method: http.MethodGet, headers: headers{"accept": "application/json"}})
	if err != nil {
		return Entry[T]{}, err
	}
	var document struct{ Siblings []sibling }
	switch result.status {
	case http.StatusNotFound:
	case http.StatusMultipleChoices:
		if err := result.parse(&document); err != nil {
			return Entry[T]{}, err
		}
	default:
		document.Siblings = []sibling{{Value: result.body, ExpiresAt: result.header.Get("Stator-Expires")}}
		document.Siblings[0].ContentType = result.header.Get("Content-Type")
		document.Siblings[0].Meta = metaOf(result.header)
	}
	return b.newEntry(key, document.Siblings, result.header.Get("Stator-Context"), result.header.Get("Etag")), nil
}

// Put replaces the values that a read finds now. It returns the new version of a strong key, and otherwise 0.
//
// The options are [Replacing], [Blind], [TTL], [IfVersion] and [Fence].
func (b *Bucket[T]) Put(ctx context.Context, key string, value T, options ...WriteOption) (version uint64, err error) {
	collected, err := collect("Put", options, "Replacing", "Blind", "TTL", "IfVersion", "Fence")
	if err != nil {
		return 0, err
	}
	return b.put(ctx, key, value, collected)
}

// Delete deletes the values that a read finds now.
//
// The options are [Replacing], [Blind], [IfVersion] and [Fence].
func (b *Bucket[T]) Delete(ctx context.Context, key string, options ...WriteOption) error {
	collected, err := collect("Delete", options, "Replacing", "Blind", "IfVersion", "Fence")
	if err == nil {
		_, err = b.write(ctx, http.MethodDelete, key, nil, collected)
	}
	return err
}

// Expire lets a key's value expire after ttl, which is rounded up to whole seconds. It returns false if the key has
// no value. A deleted value never returns.
func (b *Bucket[T]) Expire(ctx context.Context, key string, ttl time.Duration) (bool, error) {
	seconds, err := ttlSeconds(ttl)
	if err != nil {
		return false, err
	}
	_, err = b.send(ctx, key, query{"renew": strconv.FormatInt(seconds, 10)}, request{method: http.MethodPost})
	if hasCode(err, "not-found") || errors.Is(err, ErrConditionFailed) {
		return false, nil
	}
	return err == nil, err
}

// Update reads a key, merges its siblings, and stores and returns the result of change. If the key is missing,
// change gets the zero value and false. If change fails, Update returns its error and writes nothing.
//
// In a strong bucket this is atomic, and change runs again if another write came first. A client's updates of one
// key take turns, so change must not update the same key. The value keeps its metadata, and its expiry unless
// [TTL] is given.
//
// If the stored JSON has a field or digits that T can't hold, Update fails with [ErrDecode] rather than drop them.
// A map, set or sorted set fails with [ErrRefused].
//
// The options are [TTL], [Fence] and [AllowLoss].
func (b *Bucket[T]) Update(
	ctx context.Context, key string, change func(value T, exists bool) (T, error), options ...WriteOption,
) (T, error) {
	var zero T
	collected, err := collect("Update", options, "TTL", "Fence", "AllowLoss")
	if err != nil {
		return zero, err
	}
	if change == nil {
		return zero, invalid("Update needs a function")
	}
	// If the queue stalls, the waiting updates go ahead together.
	turn, err := b.client.updates.wait(ctx, object{b.name, key})
	if err != nil {
		return zero, err
	}
	defer turn.leave()

	route := b.client.route
	deadline := route.now().Add(route.timeout)
	for attempt := 0; ; attempt++ {
		entry, err := b.GetEntry(ctx, key)
		if err != nil {
			return zero, err
		}
		// A codec with this content type writes typed values itself.
		if kind := entry.collection(); kind != "" && !strings.HasPrefix(strings.ToLower(b.codec.ContentType), typedMediaType) {
			const advice = "use the operations of that type, or replace it with Put"
			refusal := newError(ErrRefused, "an update would turn the %s %q into a plain value: %s", kind, key, advice)
			refusal.Code = "wrong-type"
			return zero, refusal
		}
		replacing, err := entry.replacedWith(collected)
		if err != nil {
			return zero, err
		}
		value, err := entry.valueToUpdate(collected)
		if err != nil {
			return zero, err
		}
		if value, err = change(value, entry.Exists()); err != nil {
			return zero, err
		}
		if _, err = b.put(ctx, key, value, replacing); err == nil {
			turn.complete()
			return value, nil
		}
		hasExpired := hasCode(err, "ttl-invalid") && replacing.headers["stator-expires"] != ""
		if !hasExpired && !errors.Is(err, ErrConditionFailed) {
			return zero, err
		}
		isFencedOff := !hasExpired && collected.headers["stator-fence"] != "" && details(err).Version == entry.Version
		if isFencedOff || !route.now().Before(deadline) {
			return zero, err
		}
		route.sleep(ctx, pause(attempt))
	}
}

func (e Entry[T]) valueToUpdate(options writeOptions) (value T, err error) {
	if !e.Exists() {
		return value, nil
	}
	if value, err = e.Value(); err != nil || options.allowsLoss || e.codec.checkLossless == nil {
		return value, err
	}
	for _, data := range e.Raw {
		if err := e.codec.checkLossless(data); err != nil {
			const advice = "extend the Go type, or pass stator.AllowLoss()"
			return value, newError(ErrDecode, "an update of %q would lose data (%v): %s", e.Key, err, advice)
		}
	}
	return value, nil
}

// replacedWith returns the options for a put that replaces the entry's values and keeps their metadata and expiry.
func (e Entry[T]) replacedWith(options writeOptions) (writeOptions, error) {
	inherited, err := e.inheritedHeaders()
	if err != nil {
		return options, err
	}
	maps.Copy(inherited, options.headers)
	options.headers = inherited
	options.contextOf = func(string) string { return e.Context }
	if options.ttlSeconds == 0 && e.Exists() {
		options.headers["stator-keep-expiry"] = "true"
		options.headers["stator-expires"] = "never"
		if !e.Expires.IsZero() {
			options.headers["stator-expires"] = e.Expires.Format(time.RFC3339Nano)
		}
	}
	return options, nil
}

func (b *Bucket[T]) put(ctx context.Context, key string, value T, options writeOptions) (uint64, error) {
	body, err := b.codec.encode(key, value)
	if err != nil {
		return 0, err
	}
	result, err := b.write(ctx, http.MethodPut, key, body, options)
	if err != nil || !isStrong(b.name) {
		return 0, err
	}
	return parseVersion(result.header.Get("Etag")), nil
}

func (b *Bucket[T]) write(ctx context.Context, method, key string, body []byte, options writeOptions) (response, error) {
	req := request{method: method, headers: maps.Clone(options.headers), body: body}
	var causalContext string
	if options.contextOf != nil {
		causalContext = options.contextOf(key)
	} else if !isStrong(b.name) {
		entry, err := b.GetEntry(ctx, key)
		if err != nil {
			return response{}, err
		}
		causalContext = entry.Context
	}
	if causalContext != "" {
		req.headers["stator-context"] = causalContext
	}
	req.needsID = isStrong(b.name)
	if method == http.MethodPut {
		req.headers["content-type"] = cmp.Or(req.headers["content-type"], b.codec.ContentType)
	}
	// Without a context, a second delete would remove values written since the first.
	req.isUnrepeatable = method == http.MethodDelete && !isStrong(b.name) && causalContext == ""
	return b.send(ctx, key, nil, req)
}

func (b *Bucket[T]) send(ctx context.Context, key string, parameters query, req request) (response, error) {
	return b.client.route.sendTo(ctx, object{b.name, key}, b.quorums.query().with(parameters), req)
}
