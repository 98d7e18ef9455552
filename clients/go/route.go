package stator

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	discoveryInterval = 30 * time.Second
	minPause          = 20 * time.Millisecond
	maxPause          = 500 * time.Millisecond
	baseProbeTimeout  = 500 * time.Millisecond
	// TCP, TLS and the request.
	probeRoundTrips = 4
	// minShare keeps a context that is about to end from making a healthy node look frozen.
	minShare = 100 * time.Millisecond
	// An attempt gets more time for its body.
	minUploadBytesPerSecond = 16 << 10
	// The longest wait for the deadline of an attempt in doubt.
	maxSettling = 10 * time.Second
	// The longest wait for a body that shows no progress, in timeouts.
	maxUploadTimeouts = 6
	// A large update gets a larger share of the timeout, since a retry would start over.
	timePerMember = 10 * time.Millisecond
)

var membersRequest = request{method: http.MethodGet, target: "/v1/members"}

type membersDocument struct {
	Cluster string
	Members []clusterMember
}

type clusterMember struct{ ID, State, HTTP string }

// A route finds the nodes of a cluster, and sends requests to them.
type route struct {
	nodes          *nodes
	resolver       *resolver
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
	memberIDs     map[string]bool
	nextDiscovery time.Time
	roundTrip     time.Duration // Of the last discovery.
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
		return req.withHeader("stator-cluster", r.cluster)
	}
	return req
}

// ask makes one exchange with a node, and notes the node's time.
func (r *route) ask(ctx context.Context, node string, req request, maxSilence time.Duration) response {
	result := r.exchange(ctx, node, r.address(node, req), maxSilence)
	if millis, err := strconv.ParseInt(result.header.Get("Stator-Time"), 10, 64); err == nil {
		// The response's travel time makes deadlines early, which is safe.
		r.nodes.setClock(node, clockReading{remote: time.UnixMilli(millis), local: r.now()})
	}
	return result
}

// withDeadline tells the node to write nothing after expiry.
func (r *route) withDeadline(node string, req request, expiry time.Time) request {
	if clock := r.nodes.clock(node); clock != nil {
		expiry = clock.remote.Add(expiry.Sub(clock.local))
	}
	return req.withHeader("stator-deadline", strconv.FormatInt(expiry.UnixMilli(), 10))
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
	result := r.ask(ctx, node, membersRequest, timeout)
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if result.lost != nil || result.status >= 500 {
		r.nextDiscovery = time.Time{}
		if r.ended(ctx) == nil {
			r.nodes.failed(node, r.now())
		}
		return
	}
	r.roundTrip = r.now().Sub(now)
	var document membersDocument
	if result.parse(&document) != nil || document.Members == nil {
		return // The request that follows reports the cause.
	}
	var serving []string
	r.memberIDs = map[string]bool{}
	for _, member := range document.Members {
		r.memberIDs[member.ID] = true
		url, ok := parseEndpoint(member.HTTP, r.scheme)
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
	r.mutex.Lock()
	timeout = min(timeout, baseProbeTimeout+probeRoundTrips*r.roundTrip)
	r.mutex.Unlock()
	result := r.ask(ctx, node, membersRequest, timeout)
	if result.lost != nil || result.status >= 500 {
		return
	}
	var document membersDocument
	hasCluster := result.parse(&document) == nil && document.Cluster != ""
	r.mutex.Lock()
	defer r.mutex.Unlock()
	isOurs := r.nodes.isSeed(node) || hasCluster && document.Cluster == r.cluster
	// An older node ignores the header that names the cluster. It is a last resort, if it knows one of our members.
	knowsOurs := slices.ContainsFunc(document.Members, func(member clusterMember) bool { return r.memberIDs[member.ID] })
	if result.isFromNode() && (isOurs || knowsOurs) {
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
		if strings.ContainsFunc(value, func(r rune) bool { return r < ' ' && r != '\t' || r == '\x7f' }) {
			return response{}, invalid("%q can't be sent as the header %s: remove its control characters", value, name)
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
			if err := attempts.settle(ctx); err != nil {
				return response{}, err
			}
			return result, nil
		}
		err := result.failure(attempts.node, req.isWrite())
		if err.kind == ErrConditionFailed {
			// The idempotency key would have revealed an earlier success.
			return response{}, err
		}
		if err.isInDoubt() {
			doubt = err
			attempts.noteDoubt()
		}
		// A later refusal says nothing about an attempt in doubt.
		last = cmp.Or(doubt, err)
		if !err.isTransient() {
			return response{}, last
		}
		if r.ended(ctx) != nil {
			continue // That isn't the node's fault.
		}
		attempts.reportFailure(result)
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
	shortest  time.Duration
	turns     map[string]int
	count     int
	settledAt time.Time
	id        string

	// Of the last attempt.
	node        string
	hadResponse bool
	expiry      time.Time // Zero if it carried no deadline.
}

// newAttempts starts the timeout once an endpoint has an address.
func (r *route) newAttempts(ctx context.Context, timeout time.Duration) *attempts {
	r.resolver.findSeedAddress(ctx)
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
	if req.needsID {
		if a.id == "" {
			// Nodes reject an old id, so their time counts if all of them are ahead. Discovery has told it by now.
			a.id = newUUID(max(time.Now().UnixMilli(), a.route.nodes.slowestTime(a.route.now()).UnixMilli()))
		}
		req = req.withHeader("idempotency-key", a.id)
	}
	a.node = slices.MinFunc(a.route.nodes.order(), func(x, y string) int { return a.turns[x] - a.turns[y] })
	result := a.exchange(ctx, req)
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
	upload := time.Duration(len(req.body)) * (time.Second / minUploadBytesPerSecond)
	work := time.Duration(req.members) * timePerMember
	share := a.share
	if a.route.nodes.count() == 1 {
		share = a.timeout
	} else if (upload+work)/2 > share {
		// A slow upload or update looks like a frozen node, and may take all the time. So rule that out first.
		if lost := a.route.ask(ctx, a.node, membersRequest, a.limit(share)).lost; lost != nil {
			return response{lost: &noResponse{cause: lost.cause, timedOut: lost.timedOut}}
		}
	}
	// A node that responds may still be cut off from its peers, so leave time for a retry.
	work = min(work, min(a.limit(a.timeout)/2, maxSettling)-upload)
	if deadline, ok := ctx.Deadline(); ok {
		work = min(work, time.Until(deadline)/2-upload)
	}
	// Bytes in the socket's buffer show no progress, so an upload may outlast the timeout.
	overtime := upload
	if upload/maxUploadTimeouts > a.timeout {
		overtime = maxUploadTimeouts * a.timeout
	}
	share, a.expiry = a.limit(max(share, work)), time.Time{}
	timeout := max(share, share+overtime) // The sum may overflow.
	if req.isUnrepeatable {
		return a.exchangeOnce(ctx, req, timeout, overtime)
	}
	if req.needsDeadline() {
		a.expiry = a.route.now().Add(share).Add(upload)
		if deadline, ok := ctx.Deadline(); ok {
			a.expiry = earlier(a.expiry, deadline)
		}
		req = a.route.withDeadline(a.node, req, a.expiry)
	}
	return a.route.ask(ctx, a.node, req, timeout)
}

// exchangeOnce limits only connecting to the share: once the request is sent, there is no attempt to save time for.
func (a *attempts) exchangeOnce(ctx context.Context, req request, share, overtime time.Duration) response {
	req.connectTimeout = share
	began := a.route.now()
	result := a.route.ask(ctx, a.node, req, max(share, a.limit(a.timeout)+overtime))
	// Callers whose contexts end first would otherwise never notice a frozen node.
	if now := a.route.now(); result.lost != nil && now.Sub(began) > share {
		a.route.nodes.failed(a.node, now)
	}
	return result
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func (a *attempts) reportFailure(result response) {
	// A rate limit says nothing about the node's health.
	if result.status != 429 {
		a.route.nodes.failed(a.node, a.route.now())
	}
}

// noteDoubt is for a last attempt that is in doubt. It may still be in a proxy, or on its way to a replica.
func (a *attempts) noteDoubt() {
	if a.expiry.IsZero() {
		return
	}
	if end := earlier(a.expiry, a.route.now().Add(maxSettling)); end.After(a.settledAt) {
		a.settledAt = end
	}
}

// settle waits out the attempts in doubt, so that none undoes the caller's next write. It fails if it is cut short.
func (a *attempts) settle(ctx context.Context) *Error {
	if a.settledAt.IsZero() {
		return nil
	}
	a.route.sleep(ctx, a.settledAt.Sub(a.route.now()))
	if cause := a.route.ended(ctx); cause != nil && a.route.now().Before(a.settledAt) {
		return interrupted(cause, newError(ErrIndeterminate, "an earlier attempt may still arrive"))
	}
	return nil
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
