package stator

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
)

const (
	maxBatchOperations = 500
	maxBatchBytes      = 1 << 20
)

var errNotSent = newError(ErrUnavailable, "not sent, since an earlier part of the batch has failed: try again")

// An operation is one item of a batch, with its outcome.
type operation struct {
	Op          string  `json:"op"`
	Bucket      string  `json:"bucket"`
	Key         string  `json:"key"`
	Value       *string `json:"value,omitempty"`
	ContentType string  `json:"content_type,omitempty"`
	TTL         int64   `json:"ttl,omitempty"`
	Context     string  `json:"context,omitempty"`

	key    string
	body   []byte
	result batchResult
	err    *Error
}

// isRepeatable is false for a delete without a context: a second one would remove values written since the first.
func (op *operation) isRepeatable() bool { return op.Op != "delete" || op.Context != "" }

type batchResult struct {
	Status        int
	Context, ETag string
	Object        *sibling
	Siblings      []sibling
	Problem       json.RawMessage
}

// GetMany reads keys in batches. The result has only those with a value.
func (b *Bucket[T]) GetMany(ctx context.Context, keys []string) (map[string]T, error) {
	entries, err := b.GetEntries(ctx, keys)
	if err != nil {
		return nil, err
	}
	values := make(map[string]T, len(entries))
	for key, entry := range entries {
		if !entry.Exists() {
			continue
		}
		if values[key], err = entry.Value(); err != nil {
			return nil, err
		}
	}
	return values, nil
}

// GetEntries reads keys in batches. The result has an entry for each, also if it is missing.
func (b *Bucket[T]) GetEntries(ctx context.Context, keys []string) (map[string]Entry[T], error) {
	operations, err := b.operations("get", keys)
	if err != nil {
		return nil, err
	}
	b.client.route.executeBatch(ctx, b.quorums.query(), operations)
	entries := make(map[string]Entry[T], len(operations))
	for _, op := range operations {
		if op.err != nil {
			return nil, op.err
		}
		siblings := op.result.Siblings
		if op.result.Object != nil {
			siblings = []sibling{*op.result.Object}
		}
		entries[op.key] = b.newEntry(op.key, siblings, op.result.Context, op.result.ETag)
	}
	return entries, nil
}

// PutMany is like Put for each key, in batches. It isn't atomic: a [*BatchError] names the keys that have failed.
// After any other error, nothing was written.
//
// The options are [ReplacingEach], [Blind] and [TTL].
func (b *Bucket[T]) PutMany(ctx context.Context, values map[string]T, options ...WriteOption) error {
	collected, err := collect("PutMany", options, "ReplacingEach", "Blind", "TTL")
	if err != nil {
		return err
	}
	operations, err := b.operations("put", slices.Sorted(maps.Keys(values)))
	if err != nil {
		return err
	}
	for _, op := range operations {
		if op.body, err = b.codec.encode(op.key, values[op.key]); err != nil {
			return err
		}
	}
	return b.writeMany(ctx, http.MethodPut, operations, collected)
}

// DeleteMany is like Delete for each key, in batches. It fails like [Bucket.PutMany].
//
// The options are [ReplacingEach] and [Blind].
func (b *Bucket[T]) DeleteMany(ctx context.Context, keys []string, options ...WriteOption) error {
	collected, err := collect("DeleteMany", options, "ReplacingEach", "Blind")
	if err != nil {
		return err
	}
	operations, err := b.operations("delete", keys)
	if err != nil {
		return err
	}
	return b.writeMany(ctx, http.MethodDelete, operations, collected)
}

// operations returns one for each distinct key.
func (b *Bucket[T]) operations(name string, keys []string) ([]*operation, error) {
	var operations []*operation
	seen := make(map[string]bool, len(keys))
	for _, key := range keys {
		// Refuses the same names as a single request.
		if _, err := (object{b.name, key}).target(nil); err != nil {
			return nil, err
		}
		if !seen[key] {
			seen[key] = true
			op := &operation{Op: name, Bucket: percentEncode(b.name), Key: percentEncode(key), key: key}
			operations = append(operations, op)
		}
	}
	return operations, nil
}

func (b *Bucket[T]) writeMany(ctx context.Context, method string, operations []*operation, options writeOptions) error {
	if isStrong(b.name) {
		b.writeSingly(ctx, method, operations, options)
	} else if err := b.writeBatches(ctx, operations, options); err != nil {
		return err
	}
	failures := map[string]error{}
	for _, op := range operations {
		if op.err != nil {
			failures[op.key] = op.err
		}
	}
	if len(failures) > 0 {
		return &BatchError{failures}
	}
	return nil
}

// writeSingly is for strong keys: in a batch, their writes would have no idempotency key.
func (b *Bucket[T]) writeSingly(ctx context.Context, method string, operations []*operation, options writeOptions) {
	hasFailed := false
	for _, op := range operations {
		if hasFailed {
			op.err = errNotSent
		} else if _, err := b.write(ctx, method, op.key, op.body, options); err != nil {
			op.err = details(err)
			hasFailed = op.err.isTransient()
		}
	}
}

func (b *Bucket[T]) writeBatches(ctx context.Context, operations []*operation, options writeOptions) error {
	if options.contextOf == nil {
		var keys []string
		for _, op := range operations {
			keys = append(keys, op.key)
		}
		// Holds the values of only one batch at a time.
		contexts := make(map[string]string, len(keys))
		for batch := range slices.Chunk(keys, maxBatchOperations) {
			entries, err := b.GetEntries(ctx, batch)
			if err != nil {
				return err
			}
			for key, entry := range entries {
				contexts[key] = entry.Context
			}
		}
		options.contextOf = func(key string) string { return contexts[key] }
	}
	for _, op := range operations {
		op.Context = options.contextOf(op.key)
		if op.Op == "put" {
			value := base64.StdEncoding.EncodeToString(op.body)
			op.Value, op.ContentType, op.TTL, op.body = &value, b.codec.ContentType, options.ttlSeconds, nil
		}
	}
	route := b.client.route
	route.executeBatch(ctx, route.forWrite(b.name, b.quorums.query()), operations)
	return nil
}

// executeBatch sets the outcome of each operation. They must be all reads or all writes.
func (r *route) executeBatch(ctx context.Context, parameters query, operations []*operation) {
	for len(operations) > 0 {
		chunk := operations[:chunkLength(operations)]
		operations = operations[len(chunk):]
		attempts := r.newAttempts(ctx, r.timeout)
		r.executeChunk(ctx, attempts, "/v1/batch?"+parameters.encode(), chunk)
		if slices.ContainsFunc(chunk, func(op *operation) bool { return op.err == nil }) {
			unsettled := attempts.settle(ctx)
			for _, op := range chunk {
				op.err = cmp.Or(op.err, unsettled)
			}
		}
		// Each further chunk would take another whole timeout.
		if slices.ContainsFunc(chunk, func(op *operation) bool { return op.err.isTransient() }) {
			for _, op := range operations {
				op.err = errNotSent
			}
			return
		}
	}
}

func chunkLength(operations []*operation) int {
	size := 0
	for i, op := range operations {
		size += len(op.Bucket) + len(op.Key) + len(op.ContentType) + len(op.Context)
		if op.Value != nil {
			size += len(*op.Value)
		}
		if i == maxBatchOperations || i > 0 && size > maxBatchBytes {
			return i
		}
	}
	return len(operations)
}

// executeChunk sends again only the operations that have failed, by the rules for a single request.
func (r *route) executeChunk(ctx context.Context, attempts *attempts, target string, pending []*operation) {
	isWrite := pending[0].Op != "get"
	for r.ended(ctx) == nil {
		req := request{method: http.MethodPost, target: target, headers: headers{"content-type": "application/json"}}
		req.body, _ = json.Marshal(pending) // Strings and integers can't fail.
		req.isUnrepeatable, req.isHarmlessIfLate = !slices.ContainsFunc(pending, (*operation).isRepeatable), !isWrite
		result := attempts.send(ctx, req)
		var document struct{ Results []batchResult }
		isAnswer := result.answers(req)
		if isAnswer && (result.parse(&document) != nil || len(document.Results) != len(pending)) {
			isAnswer, result = false, response{lost: endedEarly}
		}

		var failed []*operation
		for i, op := range pending {
			var err *Error
			if !isAnswer {
				err = result.failure(attempts.node, isWrite)
			} else if op.result = document.Results[i]; !isResult(op.result.Status, isWrite) {
				err = response{status: op.result.Status, body: op.result.Problem}.failure(attempts.node, isWrite)
			}
			if err.isInDoubt() {
				attempts.noteDoubt()
			}
			// A later refusal says nothing about an attempt in doubt.
			if err == nil || !op.err.isInDoubt() {
				op.err = err
			}
			if err.isTransient() {
				failed = append(failed, op)
			}
		}
		if pending = failed; len(pending) == 0 {
			r.nodes.succeeded(attempts.node)
			return
		}
		if r.ended(ctx) != nil {
			break
		}
		attempts.reportFailure(result)
		pending = slices.DeleteFunc(pending, func(op *operation) bool {
			return op.err.isInDoubt() && !op.isRepeatable()
		})
		if len(pending) == 0 || !attempts.backOff(ctx) {
			return
		}
	}
	for _, op := range pending {
		op.err = interrupted(r.ended(ctx), op.err)
	}
}
