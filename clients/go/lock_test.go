package stator

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"time"
)

// lockMock grants a lock with the token 7, and counts its releases.
func lockMock(t *testing.T, before func(*http.Request) (status int)) (*Client, *atomic.Int32) {
	releases := new(atomic.Int32)
	return connect(t, startMock(t, func(w http.ResponseWriter, r *http.Request) {
		status := before(r)
		if r.Method == http.MethodDelete && r.Header.Get("If-Match") == `"7"` {
			releases.Add(1)
		}
		w.Header().Set("ETag", `"7"`)
		w.WriteHeader(status)
	})), releases
}

func TestLockThatArrivesAfterCancellationIsGivenBack(t *testing.T) {
	ctx, cancel := context.WithCancel(background)
	hasReturned := make(chan struct{})
	client, releases := lockMock(t, func(*http.Request) int {
		cancel()
		<-hasReturned
		return http.StatusNoContent
	})
	_, err := client.Lock(ctx, "strong.b", "k", LockOptions{TTL: long})
	close(hasReturned)
	requireIs(t, err, context.Canceled, ErrIndeterminate)
	eventually(t, "the lock is released", func() bool { return releases.Load() == 1 && !isRunning("(*Lock)") })
}

func TestReleaseOutlivesItsContextAndHappensOnce(t *testing.T) {
	client, releases := lockMock(t, func(*http.Request) int { return http.StatusNoContent })
	ctx, cancel := context.WithCancel(background)
	lock, err := client.Lock(ctx, "strong.b", "k", LockOptions{TTL: long})
	cancel()
	if err != nil || !lock.Held() {
		t.Fatalf("the lock isn't held: %v", err)
	}
	lock.Release(ctx)
	eventually(t, "the lock is released", func() bool { return releases.Load() == 1 })
	if err := lock.Release(background); err != nil || lock.Held() || releases.Load() != 1 {
		t.Fatalf("%v, held: %v, %d releases", err, lock.Held(), releases.Load())
	}
	eventually(t, "the renewal has ended", func() bool { return !isRunning("(*Lock)") })
}

func TestLostLockEndsItsContext(t *testing.T) {
	for _, renewal := range []int{http.StatusPreconditionFailed, http.StatusServiceUnavailable} {
		client, _ := lockMock(t, func(r *http.Request) int {
			if r.Method == http.MethodPut {
				return http.StatusNoContent
			}
			return renewal
		})
		// With this clock, no stall makes the acquisition look slow.
		now := time.Now()
		client.route.now = func() time.Time { return now }
		lock, err := client.Lock(background, "strong.b", "k", LockOptions{TTL: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "the context has ended", func() bool { return lock.Context().Err() != nil })
		requireIs(t, context.Cause(lock.Context()), ErrLockLost)
		eventually(t, "the renewal has ended", func() bool { return !isRunning("(*Lock)") })
	}
}
