package main

import (
	"encoding/base64"
	"iter"

	stator "stator.invalid/client"
)

// latest stands for stator.Latest in place of a scenario's function.
const latest = -1

// base64Codec stores bytes, which cross the bridge as base64.
var base64Codec = stator.Codec[any]{
	ContentType: stator.Bytes().ContentType,
	Encode: func(value any) ([]byte, error) {
		data, err := base64.StdEncoding.DecodeString(value.(string))
		if err != nil {
			return nil, err
		}
		return stator.Bytes().Encode(data)
	},
	Decode: func(data []byte) (any, error) { return stator.Bytes().Decode(data) },
}

func (c *call) bucket() *stator.Bucket[any] {
	bucket := stator.NewBucket[any](handle[*stator.Client](c), c.Bucket).WithQuorums(c.Quorums)
	if c.IsBytes {
		bucket = bucket.WithCodec(base64Codec)
	}
	switch c.Merge {
	case 0:
		return bucket
	case latest:
		return bucket.WithMerge(stator.Latest)
	}
	return bucket.WithMerge(func(siblings []any) any { return callBack(c.Merge, siblings) })
}

func (c *call) writeOptions() (options []stator.WriteOption) {
	switch {
	case c.Context != nil && *c.Context == "", c.Contexts != nil && len(c.Contexts) == 0:
		options = append(options, stator.Blind())
	case c.Context != nil:
		options = append(options, stator.Replacing(*c.Context))
	case c.Contexts != nil:
		options = append(options, stator.ReplacingEach(c.Contexts))
	}
	if c.TTL != 0 {
		options = append(options, stator.TTL(c.TTL))
	}
	if c.IfVersion != nil {
		options = append(options, stator.IfVersion(*c.IfVersion))
	}
	if c.Fence != nil {
		options = append(options, stator.Fence(*c.Fence))
	}
	return options
}

func (c *call) onBucket(method string) (any, error) {
	bucket, options := c.bucket(), c.writeOptions()
	switch method {
	case "get":
		entry, err := bucket.GetEntry(ctx, c.Key)
		return describeEntry(entry), err
	case "put":
		return bucket.Put(ctx, c.Key, c.Value, options...)
	case "delete":
		return nil, bucket.Delete(ctx, c.Key, options...)
	case "expire":
		return bucket.Expire(ctx, c.Key, c.TTL)
	case "update":
		change := func(value any, _ bool) (any, error) { return callBack(c.Function, value), nil }
		return bucket.Update(ctx, c.Key, change, options...)
	case "get_many":
		entries, err := bucket.GetEntries(ctx, c.Keys)
		described := document{}
		for key, entry := range entries {
			described[key] = describeEntry(entry)
		}
		return described, err
	case "put_many":
		return nil, bucket.PutMany(ctx, c.Values, options...)
	case "delete_many":
		return nil, bucket.DeleteMany(ctx, c.Keys, options...)
	case "configure":
		c.Properties.TTL = c.TTL
		properties, err := bucket.Configure(ctx, c.Properties)
		return []any{properties, properties.TTL.Seconds()}, err
	case "properties":
		properties, err := bucket.Properties(ctx)
		return []any{properties, properties.TTL.Seconds()}, err
	case "drop":
		return nil, bucket.Drop(ctx)
	case "delete_prefix":
		return bucket.DeletePrefix(ctx, c.Range.Prefix, nil)
	case "keys":
		return pull(bucket.Keys(ctx, c.Range), func(listed stator.ListedKey) any {
			return []any{listed.Key, listed.Cursor}
		}), nil
	case "entries":
		return pull(bucket.Entries(ctx, c.Range), func(listed stator.ListedEntry[any]) any {
			return []any{listed.Key, listed.Cursor, describeEntry(listed.Entry)}
		}), nil
	case "changes":
		return pull(bucket.Changes(ctx, c.Feed), describeEvent), nil
	}
	return nil, c.unknown()
}

func describeEntry(entry stator.Entry[any]) document {
	described := document{"handle": keep(entry), "context": entry.Context, "version": entry.Version, "expires": nil}
	if !entry.Expires.IsZero() {
		described["expires"] = entry.Expires.Format("2006-01-02T15:04:05.000Z07:00")
	}
	return described
}

func describeEvent(event stator.Event[any]) any {
	return document{
		"type": event.Type, "key": event.Key, "entry": describeEntry(event.Entry),
		"position": event.Position, "caught_up": event.CaughtUp, "kind": event.Kind, "removed": event.Removed,
		"set": event.Members, "map": event.Fields, "sorted set": formatScores(event.Scores),
	}
}

func (c *call) onEntry(method string) (any, error) {
	if method == "values" {
		return handle[stator.Entry[any]](c).Values()
	}
	return handle[stator.Entry[any]](c).Value()
}

type iterator struct {
	next func() (any, error)
	stop func()
}

func pull[T any](items iter.Seq2[T, error], describe func(T) any) int64 {
	next, stop := iter.Pull2(items)
	return keep(iterator{stop: stop, next: func() (any, error) {
		item, err, ok := next()
		if !ok {
			return nil, nil
		}
		return describe(item), err
	}})
}

func (c *call) onIterator(method string) (any, error) {
	if method == "next" {
		return handle[iterator](c).next()
	}
	handle[iterator](c).stop()
	return nil, nil
}

func (c *call) onLock(method string) (any, error) {
	switch method {
	case "acquire":
		lock, err := handle[*stator.Client](c).Lock(ctx, c.Bucket, c.Key, stator.LockOptions{TTL: c.TTL, Wait: c.Wait})
		if err != nil {
			return nil, err
		}
		return []any{keep(lock), lock.Token()}, nil
	case "held":
		return handle[*stator.Lock](c).Held(), nil
	case "release":
		return nil, handle[*stator.Lock](c).Release(ctx)
	}
	return nil, c.unknown()
}
