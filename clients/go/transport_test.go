package stator

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
)

func TestCancelledWriteIsIndeterminateOnlyIfItMayHaveBeenSent(t *testing.T) {
	blind := func(c *Client, name string) *Bucket[int] { return NewBucket[int](c, name) }
	for name, write := range map[string]func(context.Context, *Client) error{
		"put": func(ctx context.Context, c *Client) error {
			_, err := blind(c, "b").Put(ctx, "k", 1, Blind())
			return err
		},
		"increment": func(ctx context.Context, c *Client) error {
			_, err := c.Counter("b", "k").Add(ctx, 1)
			return err
		},
		"prefix": func(ctx context.Context, c *Client) error {
			_, err := blind(c, "b").DeletePrefix(ctx, "k", nil)
			return err
		},
		"batch": func(ctx context.Context, c *Client) error {
			return blind(c, "b").PutMany(ctx, map[string]int{"k": 1}, Blind())
		},
		"strong batch": func(ctx context.Context, c *Client) error {
			return blind(c, "strong.b").DeleteMany(ctx, []string{"k", "l"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(background)
			var requests atomic.Int32
			client := connect(t, startMock(t, func(_ http.ResponseWriter, r *http.Request) {
				requests.Add(1)
				io.Copy(io.Discard, r.Body)
				cancel()
				<-r.Context().Done()
			}))
			requireIs(t, write(ctx, client), context.Canceled, ErrIndeterminate)

			err := write(ctx, client)
			requireIs(t, err, context.Canceled)
			if batch, ok := err.(*BatchError); ok {
				err = batch.Errors["k"]
			}
			requireIs(t, err, ErrRefused)
			if requests.Load() != 1 || client.route.nodes.known[0].isAvoided || len(client.increments.byObject) > 0 {
				t.Fatalf("%d requests, a blamed node, or a queue left behind", requests.Load())
			}
		})
	}
}

func TestWriteOnReusedConnectionIsNotResentSilently(t *testing.T) {
	var writes atomic.Int32
	url := startMock(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			writes.Add(1)
			hangUp()
		}
	})
	exchange := connect(t, url).transport.exchange
	for _, body := range []string{"", "1"} {
		exchange(background, url, membersRequest, long)
		write := request{method: http.MethodPost, target: "/", headers: headers{"idempotency-key": "1"}, body: []byte(body)}
		lost := exchange(background, url, write, long).lost
		if count := writes.Swap(0); count != 1 || lost == nil || !lost.maybeSent {
			t.Fatalf("body %q: %d requests, and %+v", body, count, lost)
		}
	}
}

func TestRedirectIsNotFollowed(t *testing.T) {
	other := startMock(t, func(http.ResponseWriter, *http.Request) { t.Error("the redirect was followed") })
	client := connect(t, startMock(t, func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, other, http.StatusTemporaryRedirect)
	}))
	_, err := NewBucket[int](client, "b").Get(background, "k")
	requireIs(t, err, ErrRefused)
}

func TestCancellationEndsHandshakeWithFrozenNode(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	ctx, cancel := context.WithCancel(background)
	var isClosed atomic.Bool
	go func() {
		defer cancel()
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			cancel()
			io.Copy(io.Discard, conn)
			isClosed.Store(true)
		}
	}()
	_, err = NewBucket[int](connect(t, "https://"+listener.Addr().String()), "b").Put(ctx, "k", 1, Blind())
	requireIs(t, err, context.Canceled, ErrRefused)
	eventually(t, "the connection is closed", isClosed.Load)
}

func TestLeavingAFeedOrClosingTheClientLeaksNothing(t *testing.T) {
	var open atomic.Int32
	client := connect(t, startMock(t, func(w http.ResponseWriter, r *http.Request) {
		open.Add(1)
		defer open.Add(-1)
		io.WriteString(w, `{"event":"position","position":"p","caught_up":true}`+"\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}))
	changes := NewBucket[int](client, "b").Changes(background, FeedOptions{})
	for range changes {
		break
	}
	eventually(t, "the feed is closed", func() bool { return open.Load() == 0 })

	var last error
	for _, last = range changes {
		client.Close()
	}
	requireIs(t, last, ErrClosed)
	_, err := client.Counter("b", "k").Add(background, 1)
	requireIs(t, err, ErrClosed, ErrRefused)
	eventually(t, "no connection is left", func() bool { return !isRunning("persistConn") })
}
