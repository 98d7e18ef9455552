package stator

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

const (
	maxIdleConnectionsPerNode = 128
	// Nodes close a connection after 60 s.
	maxIdleTime = 20 * time.Second
	// A smaller body fits into the socket's buffer, so its progress says nothing.
	minWatchedBody = 32 << 10
)

var errSilence = errors.New("timed out")

// transport makes single attempts. It bypasses http.Client, which follows redirects, and uses no proxy.
type transport struct {
	pool          *http.Transport
	lifetime      context.Context
	authorization string
}

func newTransport(lifetime context.Context, authorization string, resolver *resolver, certificates *certificates) *transport {
	dialTLS := func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := resolver.dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		config := certificates.current().Clone()
		config.ServerName, _, _ = net.SplitHostPort(address) // The dial has checked it.
		encrypted := tls.Client(conn, config)
		if err := encrypted.HandshakeContext(ctx); err != nil {
			conn.Close()
			return nil, err
		}
		return encrypted, nil
	}
	return &transport{
		lifetime:      lifetime,
		authorization: authorization,
		// Custom dialers also turn off HTTP/2, whose rules for resending differ.
		pool: &http.Transport{
			DialContext:         endingWithAttempt(resolver.dial),
			DialTLSContext:      endingWithAttempt(dialTLS),
			MaxIdleConnsPerHost: maxIdleConnectionsPerNode,
			IdleConnTimeout:     maxIdleTime,
			DisableCompression:  true,
		},
	}
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

type attemptKey struct{}

// endingWithAttempt cancels a dial with its attempt. net/http would let a handshake with a frozen node wait forever.
func endingWithAttempt(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		if attempt, ok := ctx.Value(attemptKey{}).(context.Context); ok {
			ctx = attempt
		}
		return dial(ctx, network, address)
	}
}

// A call is an attempt in flight. It ends when its node makes no progress for maxSilence.
type call struct {
	ctx        context.Context
	maxSilence time.Duration
	watchdog   *time.Timer
	release    func()
	hasConn    atomic.Bool
	response   *http.Response
}

// open sends a request, and waits for the response's headers. The caller must close the call, even after an error.
func (t *transport) open(ctx context.Context, node string, req request, maxSilence time.Duration) (*call, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(t.lifetime, func() { cancel(ErrClosed) })
	c := &call{ctx: ctx, maxSilence: maxSilence, release: func() { stop(); cancel(nil) }}
	c.watchdog = time.AfterFunc(maxSilence, func() { cancel(errSilence) })
	if t.lifetime.Err() != nil {
		cancel(ErrClosed)
	}
	if err := ctx.Err(); err != nil {
		return c, err
	}
	if req.connectTimeout > 0 {
		connectTimer := time.AfterFunc(req.connectTimeout, func() {
			if !c.hasConn.Load() {
				cancel(errSilence)
			}
		})
		defer connectTimer.Stop()
	}

	// GotConn precedes the first byte. The hooks for writes run in another goroutine, and may come too late.
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { c.hasConn.Store(true) }}
	traced := httptrace.WithClientTrace(context.WithValue(ctx, attemptKey{}, ctx), trace)
	outgoing, err := http.NewRequestWithContext(traced, req.method, node+req.target, bytes.NewReader(req.body))
	if err != nil {
		return c, err
	}
	if len(req.body) >= minWatchedBody {
		outgoing.Body = io.NopCloser(upload{c, bytes.NewReader(req.body)})
	}
	for name, value := range req.headers {
		// Not canonical: net/http silently resends a write that has an "Idempotency-Key".
		outgoing.Header[name] = []string{value}
	}
	if t.authorization != "" {
		outgoing.Header.Set("Authorization", t.authorization)
	}
	c.response, err = t.pool.RoundTrip(outgoing)
	return c, err
}

// exchange makes one attempt, and reads all of its response.
func (t *transport) exchange(ctx context.Context, node string, req request, maxSilence time.Duration) response {
	c, err := t.open(ctx, node, req, maxSilence)
	defer c.close()
	if err != nil {
		return c.lost(err)
	}
	return c.readAll()
}

func (c *call) readAll() response {
	body, err := io.ReadAll(c)
	if err != nil {
		return c.lost(err)
	}
	return response{status: c.response.StatusCode, header: c.response.Header, body: body}
}

// Read reads the response's body. The time between reads is the caller's, and doesn't count as silence.
func (c *call) Read(buffer []byte) (int, error) {
	c.watchdog.Reset(c.maxSilence)
	defer c.watchdog.Stop()
	return c.response.Body.Read(buffer)
}

func (c *call) lost(err error) response {
	if c.ctx.Err() != nil {
		err = context.Cause(c.ctx)
	}
	return response{lost: &noResponse{cause: err.Error(), maybeSent: c.hasConn.Load(), timedOut: err == errSilence}}
}

func (c *call) close() {
	if c.response != nil {
		c.response.Body.Close()
	}
	c.release()
	c.watchdog.Stop()
}

// An upload counts each part of a body that the node accepts as progress.
type upload struct {
	call *call
	body io.Reader
}

func (u upload) Read(buffer []byte) (int, error) {
	if u.call.ctx.Err() == nil {
		u.call.watchdog.Reset(u.call.maxSilence)
	}
	return u.body.Read(buffer)
}
