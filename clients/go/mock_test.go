package stator

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"time"
)

// long is a timeout that no stall exhausts.
const long = time.Hour

var background = context.Background()

// startMock returns the URL of a server whose responses look like a node's.
func startMock(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Stator-Request-Id", "1")
		handler(w, r)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func connect(t *testing.T, endpoints ...string) *Client {
	client, err := New(Options{Endpoints: endpoints, Token: "token", Timeout: long, DisableDiscovery: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

func hangUp() { panic(http.ErrAbortHandler) }

func requireIs(t *testing.T, err error, kinds ...error) {
	t.Helper()
	for _, kind := range kinds {
		if !errors.Is(err, kind) {
			t.Fatalf("got %v, want %v", err, kind)
		}
	}
	if errors.Is(err, ErrRefused) && errors.Is(err, ErrIndeterminate) {
		t.Fatalf("%v is both refused and indeterminate", err)
	}
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(3 * time.Minute); !condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("still false: %s", what)
		}
	}
}

// isRunning reports whether a goroutine's stack has a function with one of these names.
func isRunning(names ...string) bool {
	buffer := make([]byte, 4<<20)
	stacks := string(buffer[:runtime.Stack(buffer, true)])
	for _, name := range names {
		if strings.Contains(stacks, name) {
			return true
		}
	}
	return false
}
