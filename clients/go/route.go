package stator

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	discoveryInterval = 30 * time.Second
	minPause          = 20 * time.Millisecond
	maxPause          = 500 * time.Millisecond
	maxProbeTimeout   = 500 * time.Millisecond
	// minShare keeps a context that is about to end from making a healthy node look frozen.
	minShare = 100 * time.Millisecond
	// An attempt gets more time for its body.
	minUploadBytesPerSecond = 16 << 10
)

var membersRequest = request{method: http.MethodGet, target: "/v1/members"}

type membersDocument struct {
	Cluster string
	Members []struct{ State, HTTP string }
}

// A route finds the nodes of a cluster, and sends requests to them.
type route struct {
	nodes          *nodes
	timeout        time.Duration
	scheme         string
	discovers      bool
	regionConfirms Level
	lifetime       context.Context

	// All time and I/O, so that tests can replace them.
	now      func() time.Time
	sleep    func(context.Context, time.Duration)
	exchange func(ctx context.Context, node string, req request, maxSilence time.Duration) response

	mutex         sync.Mutex
	cluster       string
	nextDiscovery time.Time
}

// ended returns the reason why an operation must stop, or nil.
func (r *route) ended(ctx context.Context) error {
	err := ctx.Err()
	if err == nil {
		if r.lifetime.Err() != nil {
			return ErrClosed
		}
		return nil
	}
	if cause := context.Cause(ctx); cause != nil && cause != err {
		return fmt.Errorf("%w (%w)", err, cause)
	}
	return err
}

// wait returns early if the operation has ended.
func (r *route) wait(ctx context.Context, duration time.Duration) {
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	case <-r.lifetime.Done():
	}
}

// pause is an exponential backoff with jitter.
func pause(attempt int) time.Duration {
	longest := min(maxPause, minPause<<min(attempt, 10))
	return longest/2 + rand.N(longest/2)
}

// share is the time for a first attempt. A frozen node keeps its connections open, so it mustn't get all the time.
// That includes the context's: otherwise callers with short deadlines would never notice such a node.
func share(ctx context.Context, timeout time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(timeout/4, max(time.Until(deadline)/4, minShare))
	}
	return timeout / 4
}

// address names the cluster to a discovered node: through a tunnel, 127.0.0.1:7411 may lead to another one.
func (r *route) address(node string, req request) request {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.cluster != "" && !r.nodes.isSeed(node) {
		all := headers{"stator-cluster": r.cluster}
		maps.Copy(all, req.headers)
		req.headers = all
	}
	return req
}

// discover refreshes the list of members if that is due.
func (r *route) discover(ctx context.Context, timeout time.Duration) {
	if !r.discovers {
		return
	}
	now := r.now()
	r.mutex.Lock()
	isDue := !now.Before(r.nextDiscovery)
	if isDue {
		r.nextDiscovery = now.Add(discoveryInterval)
	}
	r.mutex.Unlock()
	if !isDue {
		return
	}

	node := r.nodes.order()[0]
	result := r.exchange(ctx, node, r.address(node, membersRequest), timeout)
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if result.lost != nil || result.status >= 500 {
		r.nextDiscovery = time.Time{}
		if r.ended(ctx) == nil {
			r.nodes.failed(node, r.now())
		}
		return
	}
	var document membersDocument
	if result.parse(&document) != nil || document.Members == nil {
		return // The request that follows reports the cause.
	}
	var serving []string
	for _, member := range document.Members {
		url, ok := parseEndpoint(r.scheme + "://" + member.HTTP)
		if ok && member.State != "joining" && member.State != "removed" {
			serving = append(serving, url)
		}
	}
	r.nodes.setMembers(serving, now)
	r.cluster = document.Cluster
}

// probeDueNode lets a new or failed node get requests again if it responds.
func (r *route) probeDueNode(ctx context.Context, timeout time.Duration, isRetry bool) {
	if r.ended(ctx) != nil {
		return
	}
	node, ok := r.nodes.claimProbe(r.now(), isRetry)
	if !ok {
		return
	}
	result := r.exchange(ctx, node, r.address(node, membersRequest), min(timeout, maxProbeTimeout))
	if result.lost != nil || result.status >= 500 {
		return
	}
	var document membersDocument
	hasCluster := result.parse(&document) == nil && document.Cluster != ""
	r.mutex.Lock()
	defer r.mutex.Unlock()
	// An older node ignores the header that names the cluster, so it only serves as a last resort.
	isOurs := r.nodes.isSeed(node) || hasCluster && document.Cluster == r.cluster
	if result.isFromNode() {
		r.nodes.passedProbe(node, !isOurs)
	}
}

// forWrite adds the parameters that the client gives every write of a bucket.
func (r *route) forWrite(bucket string, parameters query) query {
	if isStrong(bucket) {
		return parameters
	}
	return parameters.with(query{"region_confirms": r.regionConfirms.parameter()})
}

// sendTo sends a request for an object.
func (r *route) sendTo(ctx context.Context, to object, parameters query, req request) (response, error) {
	if req.isWrite() {
		parameters = r.forWrite(to.bucket, parameters)
	}
	var err error
	if req.target, err = to.target(parameters); err != nil {
		return response{}, err
	}
	return r.send(ctx, req, r.timeout)
}

// send tries the nodes in turn until one decides, a retry is unsafe, or the time is over.
func (r *route) send(ctx context.Context, req request, timeout time.Duration) (response, error) {
	for name, value := range req.headers {
		if !isPrintableASCII(value) {
			return response{}, invalid("%q can't be sent as the header %s: use printable ASCII", value, name)
		}
	}
	attempts := r.newAttempts(ctx, timeout)
	var doubt, last *Error
	for {
		if cause := r.ended(ctx); cause != nil {
			return response{}, interrupted(cause, last)
		}
		result := attempts.send(ctx, req)
		if result.answers(req) {
			r.nodes.succeeded(attempts.node)
			return result, nil
		}
		err := result.failure(attempts.node, req.isWrite())
		if err.kind == ErrConditionFailed {
			// The idempotency key would have revealed an earlier success.
			return response{}, err
		}
		if err.isInDoubt() {
			doubt = err
		}
		// A later refusal says nothing about an attempt in doubt.
		last = cmp.Or(doubt, err)
		if !err.isTransient() {
			return response{}, last
		}
		if r.ended(ctx) != nil {
			continue // That isn't the node's fault.
		}
		r.nodes.failed(attempts.node, r.now())
		if doubt != nil && req.isUnrepeatable || !attempts.backOff(ctx) {
			return response{}, last
		}
	}
}

// attempts shares the timeout of one operation among the nodes.
type attempts struct {
	route    *route
	timeout  time.Duration
	deadline time.Time
	share    time.Duration
	// An attempt with less time than shortest would only turn a clear refusal into doubt.
	shortest time.Duration
	turns    map[string]int
	count    int

	// Of the last attempt.
	node        string
	hadResponse bool
}

func (r *route) newAttempts(ctx context.Context, timeout time.Duration) *attempts {
	return &attempts{
		route:    r,
		timeout:  timeout,
		deadline: r.now().Add(timeout),
		share:    share(ctx, timeout),
		shortest: timeout / 10,
		turns:    map[string]int{},
	}
}

func (a *attempts) send(ctx context.Context, req request) response {
	a.route.discover(ctx, min(a.share, a.timeout/4))
	a.route.probeDueNode(ctx, a.share, a.count > 0)
	a.node = slices.MinFunc(a.route.nodes.order(), func(x, y string) int { return a.turns[x] - a.turns[y] })
	result := a.exchange(ctx, a.route.address(a.node, req))
	a.count++
	a.turns[a.node]++
	a.hadResponse = result.lost == nil
	if result.lost != nil && result.lost.timedOut {
		// A silent node misses its next turn: each other node may need a failed attempt to notice it too.
		a.turns[a.node]++
		a.share = min(a.timeout, a.share+a.share/2)
	}
	return result
}

func (a *attempts) exchange(ctx context.Context, req request) response {
	if a.route.nodes.count() == 1 {
		return a.route.exchange(ctx, a.node, req, a.limit(a.timeout))
	}
	upload := time.Duration(len(req.body)) * (time.Second / minUploadBytesPerSecond)
	// A slow upload looks like a frozen node, and may take all the time. So rule that out first.
	if upload/2 > a.share {
		probe := a.route.address(a.node, membersRequest)
		if lost := a.route.exchange(ctx, a.node, probe, a.limit(a.share)).lost; lost != nil {
			return response{lost: &noResponse{cause: lost.cause, timedOut: lost.timedOut}}
		}
	}
	return a.route.exchange(ctx, a.node, req, a.limit(a.share+upload))
}

func (a *attempts) limit(timeout time.Duration) time.Duration {
	return min(timeout, max(a.deadline.Sub(a.route.now()), a.shortest))
}

// backOff waits for the next attempt, or returns false if no time is left for one.
func (a *attempts) backOff(ctx context.Context) bool {
	nodes, now := a.route.nodes, a.route.now()
	maxWait := a.deadline.Sub(now) - a.shortest
	wait := pause((a.count - 1) / nodes.count())
	if wait >= maxWait {
		return false
	}
	// Moving on from a dead node adds no load to the cluster, so it is free.
	if a.hadResponse || a.count >= nodes.count() {
		// A retry that the context won't live to see must not take from the budget.
		endsFirst := false
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < maxWait {
			maxWait, endsFirst = time.Until(deadline), true
		}
		budgetWait, ok := nodes.reserveRetry(now, maxWait)
		if !ok && endsFirst {
			a.route.sleep(ctx, a.timeout)
			return true
		}
		if !ok {
			return false
		}
		wait = max(wait, budgetWait)
	}
	a.route.sleep(ctx, wait)
	return true
}
