package stator

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func connectByName(t *testing.T, handler http.HandlerFunc) *Client {
	return connect(t, strings.Replace(startMock(t, handler), "127.0.0.1", "stator.test", 1))
}

func TestTimeoutStartsAfterFirstLookup(t *testing.T) {
	var requests, elapsed atomic.Int64
	client := connectByName(t, func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	client.route.now = func() time.Time { return time.Now().Add(time.Duration(elapsed.Load())) }
	client.route.resolver.lookupHost = func(context.Context, string) ([]string, error) {
		elapsed.Store(int64(2 * long))
		// Nothing listens at the first address.
		return []string{"::1", "127.0.0.1"}, nil
	}
	if _, err := NewBucket[int](client, "b").GetEntry(background, "k"); err != nil {
		t.Fatal(err)
	}
}

func TestSlowLookupLeavesLastKnownAddressesInUse(t *testing.T) {
	client := connectByName(t, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Connection", "close") })
	resolver := client.route.resolver
	answers := make(chan []string, 1)
	resolver.lookupHost = func(context.Context, string) ([]string, error) { return <-answers, nil }
	defer close(answers)
	answers <- []string{"127.0.0.1"}
	for range 3 {
		if _, err := NewBucket[int](client, "b").GetEntry(background, "k"); err != nil {
			t.Fatal(err)
		}
		resolver.mutex.Lock()
		if last := resolver.lookups["stator.test"]; last.isDone() {
			last.endedAt = time.Time{}
		}
		resolver.mutex.Unlock()
	}
	answers <- []string{"::1"}
	eventually(t, "the new address is used", func() bool {
		found, _ := resolver.addresses(background, "stator.test")
		return slices.Equal(found, []string{"::1"})
	})
}

func TestFirstLookupEndsWithItsContext(t *testing.T) {
	client := connectByName(t, nil)
	ctx, cancel := context.WithCancel(background)
	client.route.resolver.lookupHost = func(lifetime context.Context, _ string) ([]string, error) {
		cancel()
		<-lifetime.Done()
		return nil, lifetime.Err()
	}
	_, err := NewBucket[int](client, "b").Put(ctx, "k", 1, Blind())
	requireIs(t, err, context.Canceled, ErrRefused)
}
