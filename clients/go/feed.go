package stator

import (
	"context"
	"errors"
	"iter"
	"net/http"
	"strconv"
	"time"
)

const (
	// Nodes send a feed's position at least every 10 s.
	maxFeedSilence = 15 * time.Second
	minHealthyFeed = time.Second
)

// FeedOptions select the events of [Bucket.Changes].
type FeedOptions struct {
	Prefix string
	// Since is a saved position, "now" to skip existing objects, or empty to begin with all of them.
	Since string
	// UntilCaughtUp ends the feed instead of waiting for further changes.
	UntilCaughtUp bool
	// ByMember yields the changed members of a collection in place of all of it, except in a strong bucket.
	ByMember bool
}

// An EventType says which fields of an [Event] are set.
type EventType string

const (
	// EventPut means that Key has the state Entry now.
	EventPut EventType = "put"
	// EventDelete means that Key was deleted or has expired.
	EventDelete EventType = "delete"
	// EventPosition has Position and CaughtUp. Save the position after processing all earlier events.
	EventPosition EventType = "position"
	// EventCollection means that Key is now a collection of this Kind. Forget the members that it had: all of them
	// follow. Entry has its state without members.
	EventCollection EventType = "collection"
	// EventMembers has added or changed members of Key in Members, Fields or Scores, depending on Kind, and deleted
	// ones in Removed. Without its last member, a collection doesn't exist.
	EventMembers EventType = "members"
)

// An Event is an item of the change feed. Events may repeat.
type Event[T any] struct {
	Type  EventType
	Key   string
	Entry Entry[T]

	Position string
	CaughtUp bool

	Kind    Kind
	Members []string
	Fields  map[string]any
	Scores  map[string]float64
	Removed []string
}

// Changes yields the bucket's objects and their changes, and continues on another node if its node fails. An error
// is the last item. After [ErrPositionExpired], discard your copy and start without a position.
func (b *Bucket[T]) Changes(ctx context.Context, options FeedOptions) iter.Seq2[Event[T], error] {
	return func(yield func(Event[T], error) bool) {
		f := &feed[T]{bucket: b, options: options, yield: func(event Event[T]) bool { return yield(event, nil) }}
		f.stream = stream{
			client:          b.client,
			maxSilence:      maxFeedSilence,
			maxSilenceLimit: maxFeedSilence,
			nextRequest:     f.nextRequest,
			receive:         f.receive,
		}
		if err := f.stream.run(ctx); err != nil {
			yield(Event[T]{}, err)
		}
	}
}

type feed[T any] struct {
	bucket      *Bucket[T]
	options     FeedOptions
	yield       func(Event[T]) bool
	stream      stream
	unfinished  *assembly
	connectedAt time.Time
}

func (f *feed[T]) nextRequest() (request, error) {
	// The next node sends an unfinished collection again.
	f.unfinished, f.connectedAt = nil, time.Now()
	follow := strconv.FormatBool(!f.options.UntilCaughtUp)
	parameters := query{"prefix": f.options.Prefix, "since": f.options.Since, "follow": follow}
	if f.options.ByMember {
		parameters["members"] = "true"
	}
	path, err := target("changes", f.bucket.name, parameters)
	return request{method: http.MethodGet, target: path}, err
}

func (f *feed[T]) receive(next *line) (bool, error) {
	if whole := f.unfinished; whole != nil && next.Event != "members" {
		f.unfinished = nil
		event, err := f.assembled(EventPut, whole)
		if len(whole.parts) == 0 {
			event = Event[T]{Type: EventDelete, Key: whole.line.Key}
		}
		if err != nil || !f.yield(event) {
			return false, err
		}
	}
	event, err := f.eventOf(next)
	if err != nil || event.Type != "" && !f.yield(event) {
		return false, err
	}
	return !(event.CaughtUp && f.options.UntilCaughtUp), nil
}

// eventOf returns an event without a type if the line yields none.
func (f *feed[T]) eventOf(next *line) (event Event[T], err error) {
	// Even a feed that fails at once begins with a position.
	if next.Event != "position" || next.CaughtUp || time.Since(f.connectedAt) > minHealthyFeed {
		f.stream.progressed()
	}
	switch {
	case next.Event == "put" && next.Paged == "":
		event = Event[T]{Type: EventPut, Key: next.Key, Entry: f.bucket.newEntry(next.Key, next.Values, next.Context, "")}
	case next.Event == "put" && f.options.ByMember:
		event, err = f.assembled(EventCollection, &assembly{line: next})
		event.Kind = next.Paged
	case next.Event == "put":
		f.unfinished = &assembly{line: next}
	case next.Event == "members" && f.options.ByMember:
		event, err = membersEvent[T](next)
	case next.Event == "members" && f.unfinished != nil:
		if !f.unfinished.add(next.Value) {
			err = malformed(errors.New("a collection has members of another type"))
		}
	case next.Event == "delete":
		event = Event[T]{Type: EventDelete, Key: next.Key}
	case next.Event == "position":
		f.options.Since = next.Position
		event = Event[T]{Type: EventPosition, Position: next.Position, CaughtUp: next.CaughtUp}
	}
	return event, err
}

func (f *feed[T]) assembled(eventType EventType, whole *assembly) (Event[T], error) {
	siblings, err := whole.siblings()
	entry := f.bucket.newEntry(whole.line.Key, siblings, whole.line.Context, "")
	return Event[T]{Type: eventType, Key: entry.Key, Entry: entry}, err
}

func membersEvent[T any](next *line) (event Event[T], err error) {
	event = Event[T]{Type: EventMembers, Key: next.Key, Removed: convertAll(next.Removed, unescape)}
	switch event.Kind = kindOf(next.Value); event.Kind {
	case KindSet:
		event.Members, err = decodeSet(next.Value)
	case KindSortedSet:
		event.Scores, err = decodeScores(next.Value)
	default:
		event.Fields, err = decodeMap(next.Value)
	}
	return event, err
}
