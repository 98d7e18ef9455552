package stator

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"time"
)

const defaultLockTTL = 30 * time.Second

// LockOptions configure [Client.Lock].
type LockOptions struct {
	// TTL is how long the lock outlives a dead holder: 30 seconds by default. It is rounded up to whole seconds.
	TTL time.Duration
	// Wait is how long to wait for another holder, unless the context ends first. The default is not to wait.
	Wait time.Duration
}

// A Lock is a strong key that expires unless its holder renews it. A goroutine does so until it is released or lost.
type Lock struct {
	client *Client
	object object
	ttl    time.Duration
	token  uint64

	lease       context.Context
	endLease    context.CancelCauseFunc
	renewalDone chan struct{}

	mutex     sync.Mutex
	heldUntil time.Time
	release   *release
}

// A release is shared by all calls of Release, so that none mistakes the success of another for a loss.
type release struct {
	done chan struct{}
	err  error
}

// Lock takes a lock in a strong bucket, or fails with [ErrLockHeld]. The caller must release it.
//
// The context applies only to this call. If it ends while a request is in flight, the client finishes the request in
// the background, and gives back the lock if it got it.
func (c *Client) Lock(ctx context.Context, bucket, key string, options LockOptions) (*Lock, error) {
	if !isStrong(bucket) {
		return nil, invalid("locks require a strong bucket, such as strong.%s", bucket)
	}
	seconds, err := ttlSeconds(min(cmp.Or(options.TTL, defaultLockTTL), maxTimeout))
	if err != nil {
		return nil, err
	}
	started := c.route.now()
	var refusal *Error
	for attempt := 0; ; attempt++ {
		if cause := c.route.ended(ctx); cause != nil {
			return nil, interrupted(cause, refusal)
		}
		lock := &Lock{client: c, object: object{bucket, key}, ttl: time.Duration(seconds) * time.Second}
		err := lock.acquireOrGiveBack(ctx)
		if err == nil {
			lock.startRenewal()
			return lock, nil
		}
		if !errors.Is(err, ErrConditionFailed) {
			return nil, err
		}
		refusal = details(err).reworded(ErrLockHeld, "somebody else holds %v: try later, or wait longer", lock.object)
		// A lease that ended before it could be used says nothing about other holders.
		if lock.token == 0 && c.route.now().Sub(started) >= options.Wait {
			return nil, refusal
		}
		c.route.sleep(ctx, pause(attempt))
	}
}

// acquireOrGiveBack never cancels its request: a lock that nobody knows of would block others for its whole TTL.
func (l *Lock) acquireOrGiveBack(ctx context.Context) error {
	outcome := make(chan error)
	l.client.detach(func(detached context.Context) {
		err := l.acquire(detached)
		isKept := false
		select {
		case outcome <- err:
			isKept = err == nil
		case <-ctx.Done():
		}
		if !isKept && l.token != 0 && !errors.Is(err, ErrConditionFailed) {
			_ = l.delete(detached) // If it fails, the lease ends by itself.
		}
	})
	select {
	case err := <-outcome:
		return err
	case <-ctx.Done():
		doubt := newError(ErrIndeterminate, "%v is given back in the background", l.object)
		return interrupted(l.client.route.ended(ctx), doubt)
	}
}

func (l *Lock) acquire(ctx context.Context) error {
	route := l.client.route
	sent := route.now()
	conditions := headers{"stator-ttl": l.ttlParameter()}.requireVersion(0)
	result, err := l.write(ctx, request{method: http.MethodPut, headers: conditions}, nil, route.timeout)
	if err != nil {
		return err
	}
	l.token = parseVersion(result.header.Get("Etag"))
	l.setHeldUntil(sent.Add(l.ttl))
	// A slow response may have used up much of the lease.
	if route.now().Sub(sent) >= l.ttl/3 {
		return l.extend(ctx)
	}
	return nil
}

func (l *Lock) extend(ctx context.Context) error {
	route := l.client.route
	sent := route.now()
	req := request{method: http.MethodPost, headers: headers{}.requireVersion(l.token)}
	_, err := l.write(ctx, req, query{"renew": l.ttlParameter()}, min(l.ttl, route.timeout))
	if err == nil {
		l.setHeldUntil(sent.Add(l.ttl))
	}
	return err
}

func (l *Lock) startRenewal() {
	route := l.client.route
	l.lease, l.endLease = context.WithCancelCause(context.Background())
	l.renewalDone = make(chan struct{})
	lost := newError(ErrLockLost, "%v was not renewed in time: another holder may exist", l.object)
	expiry := time.AfterFunc(l.remaining(), func() { l.endLease(lost) })
	go func() {
		defer close(l.renewalDone)
		defer l.endLease(lost)
		defer expiry.Stop()
		for route.wait(l.lease, l.ttl/3); route.ended(l.lease) == nil; route.wait(l.lease, l.ttl/3) {
			// After any other error, the lease ends by itself unless a later attempt succeeds.
			if err := l.extend(l.lease); err == nil {
				expiry.Reset(l.remaining())
			} else if errors.Is(err, ErrConditionFailed) {
				return
			}
		}
	}()
}

// Token returns the fencing token, which is higher than that of every earlier holder. Pass it to [Fence].
func (l *Lock) Token() uint64 { return l.token }

// Held reports whether no other holder can exist yet, unless somebody deleted the key. Once false, it stays false.
func (l *Lock) Held() bool {
	// After a stall, the timer may not have fired yet.
	if l.remaining() <= 0 {
		l.endLease(newError(ErrLockLost, "%v has expired: another holder may exist", l.object))
	}
	return l.lease.Err() == nil
}

// Context returns a context that ends when the lock is no longer held. Unless the lock was released, its
// [context.Cause] is [ErrLockLost].
func (l *Lock) Context() context.Context { return l.lease }

// Release frees the lock, or fails with [ErrLockLost]. After a success, further calls do nothing.
//
// If the context ends first, or has ended already, the release continues in the background.
func (l *Lock) Release(ctx context.Context) error {
	l.endLease(nil)
	pending := l.beginRelease()
	select {
	case <-pending.done:
	case <-ctx.Done():
	}
	select {
	case <-pending.done:
		return pending.err
	default:
		doubt := newError(ErrIndeterminate, "the release of %v continues in the background", l.object)
		return interrupted(l.client.route.ended(ctx), doubt)
	}
}

func (l *Lock) beginRelease() *release {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.release != nil {
		return l.release
	}
	pending := &release{done: make(chan struct{})}
	l.release = pending
	l.client.detach(func(detached context.Context) {
		defer close(pending.done)
		<-l.renewalDone
		if pending.err = l.delete(detached); details(pending.err).isTransient() {
			// The next call tries again.
			l.mutex.Lock()
			defer l.mutex.Unlock()
			l.release = nil
		}
	})
	return pending
}

func (l *Lock) delete(ctx context.Context) error {
	req := request{method: http.MethodDelete, headers: headers{}.requireVersion(l.token)}
	_, err := l.write(ctx, req, nil, l.client.route.timeout)
	if errors.Is(err, ErrConditionFailed) {
		const format = "%v was lost before its release: another holder may have overlapped"
		return details(err).reworded(ErrLockLost, format, l.object)
	}
	return err
}

func (l *Lock) write(ctx context.Context, req request, parameters query, timeout time.Duration) (_ response, err error) {
	if req.target, err = l.object.target(parameters); err != nil {
		return response{}, err
	}
	req.needsID = true
	return l.client.route.send(ctx, req, timeout)
}

func (l *Lock) ttlParameter() string { return strconv.FormatInt(int64(l.ttl/time.Second), 10) }

func (l *Lock) setHeldUntil(until time.Time) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.heldUntil = until
}

func (l *Lock) remaining() time.Duration {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.heldUntil.Sub(l.client.route.now())
}
