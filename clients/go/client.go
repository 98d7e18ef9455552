// Package stator is the client for Stator, a leaderless, replicated key-value store. It spreads requests over the
// cluster's nodes, fails over between them, and retries a request only if that is safe.
//
// Create one [Client] per process. [NewBucket] gives access to plain and strong keys, and the client's methods to
// counters, sets, maps, sorted sets and locks. All of them are safe for concurrent use.
//
// A failed write is either refused ([ErrRefused]: nothing was written) or indeterminate ([ErrIndeterminate]: it may
// have been applied). That includes a write whose context has ended.
package stator

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"
)

const (
	// maxTimeout keeps sums of timeouts from overflowing.
	maxTimeout = 10 * 365 * 24 * time.Hour
	// closeGrace is how long Close waits for locks that are being given back.
	closeGrace = 2 * time.Second
)

var defaultTimeout = 10 * time.Second

// A Client is a connection to a cluster.
type Client struct {
	route      *route
	transport  *transport
	updates    *queues
	increments *queues
	writers    *writers
	cancel     context.CancelFunc

	mutex    sync.Mutex
	detached map[chan struct{}]struct{}
}

// New returns a client. It reads the files that the options name, but contacts no node yet.
func New(options Options) (*Client, error) {
	seeds, err := options.endpoints()
	if err != nil {
		return nil, err
	}
	if options.Timeout < 0 {
		return nil, invalid("the timeout must be positive, or 0 for the default")
	}
	authorization, err := options.authorization()
	if err != nil {
		return nil, err
	}
	scheme, _, _ := strings.Cut(seeds[0], ":")
	certificates, err := options.certificates(scheme)
	if err != nil {
		return nil, err
	}
	lifetime, cancel := context.WithCancel(context.Background())
	resolver := newResolver(lifetime, seeds)
	transport := newTransport(lifetime, authorization, resolver, certificates)
	route := &route{
		nodes:          newNodes(seeds, options.DisableDiscovery),
		resolver:       resolver,
		timeout:        min(cmp.Or(options.Timeout, defaultTimeout), maxTimeout),
		scheme:         scheme,
		discovers:      !options.DisableDiscovery,
		regionConfirms: options.RegionConfirms,
		lifetime:       lifetime,
		now:            time.Now,
		exchange:       transport.exchange,
	}
	route.sleep = route.wait
	return &Client{
		route:      route,
		transport:  transport,
		updates:    newQueues(route, 1),
		increments: newQueues(route, maxIncrementsInFlight),
		writers:    newWriters(),
		cancel:     cancel,
		detached:   map[chan struct{}]struct{}{},
	}, nil
}

// Close ends all operations with [ErrClosed], and closes all connections. It first waits up to two seconds for locks
// that are being given back. Locks that are still held are no longer renewed. The error is always nil.
func (c *Client) Close() error {
	c.mutex.Lock()
	var pending []chan struct{}
	for done := range c.detached {
		pending = append(pending, done)
	}
	c.mutex.Unlock()

	grace := time.AfterFunc(closeGrace, c.cancel)
	defer grace.Stop()
	for _, done := range pending {
		<-done
	}
	c.cancel()
	c.transport.pool.CloseIdleConnections()
	return nil
}

// detach runs a task that must finish even if its caller stops waiting. The client's timeout bounds its requests.
func (c *Client) detach(task func(context.Context)) {
	done := make(chan struct{})
	c.mutex.Lock()
	c.detached[done] = struct{}{}
	c.mutex.Unlock()
	go func() {
		task(context.Background())
		c.mutex.Lock()
		delete(c.detached, done)
		c.mutex.Unlock()
		close(done)
	}()
}
