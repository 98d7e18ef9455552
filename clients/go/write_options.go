package stator

import (
	"slices"
	"strconv"
	"time"
)

// A WriteOption modifies a write. A method refuses an option that doesn't apply to it.
type WriteOption struct {
	name  string
	apply func(*writeOptions) error
}

type writeOptions struct {
	headers headers
	// contextOf is nil if the write must read the key first.
	contextOf  func(key string) string
	ttlSeconds int64
	allowsLoss bool
}

// Replacing makes Put or Delete replace only the values that an [Entry]'s Context covers, without a read.
func Replacing(causalContext string) WriteOption {
	return WriteOption{"Replacing", func(o *writeOptions) error {
		o.contextOf = func(string) string { return causalContext }
		return nil
	}}
}

// ReplacingEach is like [Replacing] for PutMany and DeleteMany. A key without a context is written like [Blind].
func ReplacingEach(causalContexts map[string]string) WriteOption {
	return WriteOption{"ReplacingEach", func(o *writeOptions) error {
		o.contextOf = func(key string) string { return causalContexts[key] }
		return nil
	}}
}

// Blind skips the read before a put or a delete, so a put becomes a sibling of any existing value. Use it for new
// keys, in last-write-wins buckets, and for users without the read permission.
func Blind() WriteOption { return WriteOption{"Blind", Replacing("").apply} }

// TTL lets the value expire. It is rounded up to whole seconds.
func TTL(ttl time.Duration) WriteOption {
	return WriteOption{"TTL", func(o *writeOptions) (err error) {
		o.ttlSeconds, err = ttlSeconds(ttl)
		o.headers["stator-ttl"] = strconv.FormatInt(o.ttlSeconds, 10)
		return err
	}}
}

// IfVersion makes Put or Delete of a strong key fail with [ErrConditionFailed] unless it has this version. Version 0
// requires a missing key.
func IfVersion(version uint64) WriteOption {
	return WriteOption{"IfVersion", func(o *writeOptions) error {
		o.headers.requireVersion(version)
		return nil
	}}
}

// Fence makes a write of a strong key fail with [ErrConditionFailed] if the key has seen a higher [Lock.Token].
func Fence(token uint64) WriteOption {
	return WriteOption{"Fence", func(o *writeOptions) error {
		o.headers["stator-fence"] = strconv.FormatUint(token, 10)
		return nil
	}}
}

// AllowLoss lets Update drop the JSON fields and digits that the bucket's type can't hold.
func AllowLoss() WriteOption {
	return WriteOption{"AllowLoss", func(o *writeOptions) error {
		o.allowsLoss = true
		return nil
	}}
}

func collect(method string, given []WriteOption, applicable ...string) (writeOptions, error) {
	options := writeOptions{headers: headers{}}
	for _, option := range given {
		if option.apply == nil {
			continue
		}
		if !slices.Contains(applicable, option.name) {
			return options, invalid("the option %s doesn't apply to %s: remove it", option.name, method)
		}
		if err := option.apply(&options); err != nil {
			return options, err
		}
	}
	return options, nil
}
