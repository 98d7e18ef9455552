package stator

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// queues limit the operations in flight for each object.
type queues struct {
	route       *route
	maxInFlight int

	mutex    sync.Mutex
	byObject map[object]*queue
}

type queue struct {
	inFlight  chan struct{}
	length    int
	completed atomic.Uint64
}

// A turn is a place in a queue.
type turn struct {
	queues *queues
	object object
	queue  *queue
	// isStalled means that the wait was given up, since nothing had completed for a whole timeout.
	isStalled bool
}

func newQueues(route *route, maxInFlight int) *queues {
	return &queues{route: route, maxInFlight: maxInFlight, byObject: map[object]*queue{}}
}

// wait returns a turn, which the caller must leave.
func (q *queues) wait(ctx context.Context, key object) (*turn, error) {
	q.mutex.Lock()
	if q.byObject[key] == nil {
		q.byObject[key] = &queue{inFlight: make(chan struct{}, q.maxInFlight)}
	}
	t := &turn{queues: q, object: key, queue: q.byObject[key]}
	t.queue.length++
	q.mutex.Unlock()

	ticker := time.NewTicker(q.route.timeout)
	defer ticker.Stop()
	for {
		completed := t.queue.completed.Load()
		select {
		case t.queue.inFlight <- struct{}{}:
			return t, nil
		case <-ticker.C:
			if t.isStalled = t.queue.completed.Load() == completed; t.isStalled {
				return t, nil
			}
		case <-ctx.Done():
		case <-q.route.lifetime.Done():
		}
		if cause := q.route.ended(ctx); cause != nil {
			t.dequeue()
			return nil, interrupted(cause, nil)
		}
	}
}

// complete tells the waiting operations that the queue is moving.
func (t *turn) complete() { t.queue.completed.Add(1) }

func (t *turn) leave() {
	if !t.isStalled {
		<-t.queue.inFlight
	}
	t.dequeue()
}

func (t *turn) dequeue() {
	t.queues.mutex.Lock()
	defer t.queues.mutex.Unlock()
	if t.queue.length--; t.queue.length == 0 {
		delete(t.queues.byObject, t.object)
	}
}
