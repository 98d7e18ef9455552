package stator

import (
	"container/list"
	"context"
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// Each increment in flight needs a writer id, of which a counter remembers 1,000.
	maxIncrementsInFlight = 8
	maxIdleCounters       = 10_000
	// Half of the time for which nodes accept an id; the rest is for retries.
	maxWriterIdle = 5 * time.Minute
)

// A Counter is a number whose concurrent increments all count.
type Counter struct{ typed }

// Counter returns the counter at a key. It contacts no node.
func (c *Client) Counter(bucket, key string) *Counter { return &Counter{typed{c, object{bucket, key}}} }

// Get returns the total, or 0 if the counter doesn't exist.
func (c *Counter) Get(ctx context.Context) (int64, error) {
	document, err := c.read(ctx, "counter", nil)
	if err != nil || document == nil {
		return 0, err
	}
	field, err := decodeField(document)
	if _, isNumber := field.(json.Number); err != nil || !isNumber {
		return 0, c.wrongType("counter")
	}
	total, err := strconv.ParseInt(string(document), 10, 64)
	if err != nil {
		const format = "%v is %s, which isn't an int64: read it from a Bucket[json.Number]"
		return 0, newError(ErrDecode, format, c.object, document)
	}
	return total, nil
}

// Add adds exactly once. It returns the total that one replica knows, which is exact only in a strong bucket.
func (c *Counter) Add(ctx context.Context, amount int64) (int64, error) {
	turn, err := c.client.increments.wait(ctx, c.object)
	if err != nil {
		return 0, err
	}
	defer turn.leave()
	if turn.isStalled {
		return 0, newError(ErrUnavailable, "not sent, since no increment of %v has succeeded in time: try again", c.object)
	}
	document, err := c.add(ctx, amount)
	if err != nil {
		return 0, err
	}
	turn.complete()
	return parseNewTotal(c.object, document)
}

func (c *Counter) add(ctx context.Context, amount int64) ([]byte, error) {
	if isStrong(c.object.bucket) {
		req := request{method: http.MethodPost, needsID: true}
		result, err := c.client.route.sendTo(ctx, c.object, query{"add": strconv.FormatInt(amount, 10)}, req)
		return result.body, err
	}
	// A cancelled increment would otherwise use up a writer.
	if cause := c.client.route.ended(ctx); cause != nil {
		return nil, interrupted(cause, nil)
	}
	now := time.Now()
	next := c.client.writers.take(c.object, amount, now)
	document, err := c.post(ctx, map[string]any{"tally": next}, request{isHarmlessIfLate: true})
	// A drop or a restore has ended this writer. Nothing was written, so a new one can't count twice.
	if next.Sequence > 1 && hasCode(err, "typed-invalid") {
		now = time.Now()
		next = firstTally(amount, now)
		document, err = c.post(ctx, map[string]any{"tally": next}, request{isHarmlessIfLate: true})
	}
	// Each cancelled or failed increment has used up an id.
	if hasCode(err, "too-many-entries") {
		return c.updateOnce(ctx, map[string]any{"add": amount})
	}
	// After an error the total is in doubt, so the writer is dropped.
	if err == nil {
		next.Since = now.UnixMilli()
		c.client.writers.giveBack(c.object, next)
	}
	return document, err
}

// parseNewTotal reads the result of an increment, which is null if the object has just expired.
func parseNewTotal(counter object, document []byte) (int64, error) {
	var total int64
	if len(document) > 0 && json.Unmarshal(document, &total) != nil {
		const format = "the increment of %v was applied, but its total %s isn't an int64: don't repeat it"
		return 0, newError(ErrDecode, format, counter, document)
	}
	return total, nil
}

// A tally is the sum of one writer's increments. Nodes count it once, however often it is sent.
type tally struct {
	Writer   string `json:"writer"`
	Sequence int64  `json:"sequence"`
	Total    int64  `json:"total"`
	Since    int64  `json:"since"`
}

func firstTally(amount int64, now time.Time) tally {
	writer := strings.ReplaceAll(newUUID(now.UnixMilli()), "-", "")
	return tally{Writer: writer, Sequence: 1, Total: amount, Since: now.UnixMilli()}
}

// writers has the last acknowledged tallies of a client, by counter. Each is used by one increment at a time.
type writers struct {
	mutex     sync.Mutex
	byCounter map[object]*list.Element
	// byAge has an *idleWriters for each counter, the least recently used first.
	byAge list.List
}

type idleWriters struct {
	counter object
	tallies []tally
}

func newWriters() *writers { return &writers{byCounter: map[object]*list.Element{}} }

// take returns the tally to send for an increment.
func (w *writers) take(counter object, amount int64, now time.Time) tally {
	last, ok := w.pop(counter)
	total := last.Total + amount
	overflows := (total < last.Total) != (amount < 0)
	if !ok || overflows || now.Sub(time.UnixMilli(last.Since)) > maxWriterIdle {
		return firstTally(amount, now)
	}
	return tally{Writer: last.Writer, Sequence: last.Sequence + 1, Total: total, Since: last.Since}
}

func (w *writers) pop(counter object) (last tally, ok bool) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if element := w.byCounter[counter]; element != nil {
		idle := element.Value.(*idleWriters)
		if count := len(idle.tallies); count > 0 {
			last, idle.tallies, ok = idle.tallies[count-1], idle.tallies[:count-1], true
		}
	}
	return last, ok
}

func (w *writers) giveBack(counter object, acknowledged tally) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if w.byCounter[counter] == nil {
		w.byCounter[counter] = w.byAge.PushBack(&idleWriters{counter: counter})
	}
	element := w.byCounter[counter]
	w.byAge.MoveToBack(element)
	idle := element.Value.(*idleWriters)
	idle.tallies = append(idle.tallies, acknowledged)
	if w.byAge.Len() > maxIdleCounters {
		delete(w.byCounter, w.byAge.Remove(w.byAge.Front()).(*idleWriters).counter)
	}
}
