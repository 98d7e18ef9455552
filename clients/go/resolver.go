package stator

// While the first name server is down, each lookup takes 5 s or more, which is longer than an attempt. So lookups run in
// the background, and a connection uses the last known addresses if a new lookup is slow.

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"net/url"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// How long an operation waits for the first address of an endpoint, before its own timeout starts.
	firstLookupTimeout = 30 * time.Second
	// How long a lookup may take before the last known addresses are used. It must fit into a probe.
	refreshWait        = 200 * time.Millisecond
	minRefreshInterval = time.Second
	// The head start of an address over the next one, as in RFC 8305.
	connectStagger = 250 * time.Millisecond
)

// A resolver finds the addresses of host names, and connects to them.
type resolver struct {
	lifetime       context.Context
	seeds          []string
	lookupHost     func(ctx context.Context, host string) ([]string, error)
	hasSeedAddress atomic.Bool

	mutex   sync.Mutex
	lookups map[string]*lookup
}

type lookup struct {
	startedAt time.Time
	// previous is the result of the last earlier lookup that has succeeded.
	previous []string
	done     chan struct{}
	// These are set once done is closed.
	endedAt   time.Time
	addresses []string
	err       error
}

func newResolver(lifetime context.Context, seeds []string) *resolver {
	return &resolver{lifetime: lifetime, seeds: seeds, lookupHost: net.DefaultResolver.LookupHost, lookups: map[string]*lookup{}}
}

// findSeedAddress returns when one endpoint has an address, or none can get one. An attempt then reports the cause.
func (r *resolver) findSeedAddress(ctx context.Context) {
	if r.hasSeedAddress.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, firstLookupTimeout)
	defer cancel()
	results := make(chan error, len(r.seeds))
	for _, seed := range r.seeds {
		go func() {
			parsed, err := url.Parse(seed)
			if err == nil {
				_, err = r.addresses(ctx, parsed.Hostname())
			}
			results <- err
		}()
	}
	for range r.seeds {
		if <-results == nil {
			r.hasSeedAddress.Store(true)
			return
		}
	}
}

func (r *resolver) addresses(ctx context.Context, host string) ([]string, error) {
	if _, err := netip.ParseAddr(host); err == nil {
		return []string{host}, nil
	}
	current := r.lookup(host)
	var isSlow <-chan time.Time
	if current.previous != nil && !current.isDone() {
		isSlow = time.After(time.Until(current.startedAt.Add(refreshWait)))
	}
	select {
	case <-current.done:
		return current.addresses, current.err
	case <-isSlow:
		return current.previous, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// lookup starts a lookup, unless one is running or recent.
func (r *resolver) lookup(host string) *lookup {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	next := &lookup{startedAt: time.Now(), done: make(chan struct{})}
	if last := r.lookups[host]; last != nil {
		if !last.isDone() || time.Since(last.endedAt) < minRefreshInterval {
			return last
		}
		next.previous = last.previous
		if last.err == nil {
			next.previous = last.addresses
		}
	}
	r.lookups[host] = next
	go func() {
		defer close(next.done)
		next.addresses, next.err = r.lookupHost(r.lifetime, host)
		next.endedAt = time.Now()
	}()
	return next
}

func (l *lookup) isDone() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// dial tries each address when the previous one fails or is slow, so that a dead machine hides no other.
func (r *resolver) dial(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	untried, err := r.addresses(ctx, host)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	connections, failures := make(chan net.Conn), make(chan error, len(untried))
	try := func(ip string) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, net.JoinHostPort(ip, port))
		if err != nil {
			failures <- err
			return
		}
		select {
		case connections <- conn:
		case <-ctx.Done():
			conn.Close()
			failures <- ctx.Err()
		}
	}
	for remaining := len(untried); remaining > 0; {
		var stagger <-chan time.Time
		if len(untried) > 0 {
			go try(untried[0])
			untried = untried[1:]
			stagger = time.After(connectStagger)
		}
		select {
		case conn := <-connections:
			return conn, nil
		case failure := <-failures:
			err = cmp.Or(err, failure)
			remaining--
		case <-stagger:
		}
	}
	return nil, cmp.Or(err, error(&net.DNSError{Err: "it has no address", Name: host}))
}
