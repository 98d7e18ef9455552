package stator

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

const (
	minAvoidance          = time.Second
	maxAvoidance          = 30 * time.Second
	maxRetryTokens        = 100.0
	retryTokensPerSecond  = 10.0
	retryTokensPerSuccess = 0.1
)

type node struct {
	url      string
	isSeed   bool
	isMember bool
	// isNew is true until a discovered node has responded. It gets no requests, since its address may be unreachable.
	isNew bool
	// isAvoided is false while the node gets its share of the requests.
	isAvoided bool
	probeAt   time.Time
	avoidance time.Duration
	clock     *clockReading
}

// A clockReading pairs a node's time with the client's monotonic time.
type clockReading struct{ remote, local time.Time }

func (n *node) avoid(now time.Time) {
	n.isAvoided, n.probeAt = true, now.Add(n.avoidance)
	n.avoidance = min(maxAvoidance, 2*n.avoidance)
}

// nodes tracks the health of the nodes that a client knows, and its budget for retries. It has no I/O and no clock.
//
// Requests are spread over the healthy members. A new or failed member must pass a probe first. An endpoint that
// isn't a member's own address, such as a load balancer, is used while no member is healthy.
type nodes struct {
	mutex       sync.Mutex
	known       []*node
	tokens      float64
	refilledAt  time.Time
	latestClock *clockReading
}

func newNodes(seeds []string, areMembers bool) *nodes {
	n := &nodes{tokens: maxRetryTokens}
	for _, i := range rand.Perm(len(seeds)) {
		n.known = append(n.known, &node{url: seeds[i], isSeed: true, isMember: areMembers, avoidance: minAvoidance})
	}
	return n
}

func (n *nodes) count() int {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	count := 0
	for _, known := range n.known {
		if !known.isNew {
			count++
		}
	}
	return count
}

// order returns the nodes that may get requests, the best first.
func (n *nodes) order() []string {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	var members, others []string
	var avoided []*node
	for _, known := range n.known {
		switch {
		case known.isNew:
		case known.isAvoided:
			avoided = append(avoided, known)
		case known.isMember:
			members = append(members, known.url)
		default:
			others = append(others, known.url)
		}
	}
	slices.SortStableFunc(avoided, func(a, b *node) int { return a.probeAt.Compare(b.probeAt) })
	for _, known := range avoided {
		others = append(others, known.url)
	}
	first := rand.IntN(max(1, len(members)))
	return slices.Concat(members[first:], members[:first], others)
}

func (n *nodes) setMembers(members []string, now time.Time) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for _, known := range n.known {
		known.isMember = slices.Contains(members, known.url)
	}
	n.known = slices.DeleteFunc(n.known, func(known *node) bool { return !known.isSeed && !known.isMember })
	for _, i := range rand.Perm(len(members)) {
		if n.find(members[i]) == nil {
			added := &node{url: members[i], isMember: true, isNew: true, isAvoided: true, probeAt: now, avoidance: minAvoidance}
			n.known = append(n.known, added)
		}
	}
}

func (n *nodes) isSeed(url string) bool {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return slices.ContainsFunc(n.known, func(known *node) bool { return known.url == url && known.isSeed })
}

// claimProbe returns a node whose probe is due. It counts as failed until it passes, so only one caller waits for it.
func (n *nodes) claimProbe(now time.Time, onlyNew bool) (string, bool) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	// Without a healthy node, the request itself is the probe.
	onlyNew = onlyNew || !slices.ContainsFunc(n.known, func(known *node) bool { return !known.isAvoided })
	for _, known := range n.known {
		if known.isAvoided && !known.probeAt.After(now) && (known.isNew || !onlyNew) {
			known.avoid(now)
			return known.url, true
		}
	}
	return "", false
}

// passedProbe keeps the avoidance: a node that is cut off from its peers passes probes, and fails requests.
func (n *nodes) passedProbe(url string, isLastResort bool) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if known := n.find(url); known != nil {
		known.isNew, known.isAvoided = false, known.isAvoided && isLastResort
	}
}

func (n *nodes) succeeded(url string) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.tokens = min(maxRetryTokens, n.tokens+retryTokensPerSuccess)
	if known := n.find(url); known != nil {
		known.isAvoided, known.avoidance = false, minAvoidance
	}
}

func (n *nodes) failed(url string, now time.Time) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	// Concurrent failures count once.
	if known := n.find(url); known != nil && (!known.isAvoided || !known.probeAt.After(now)) {
		known.avoid(now)
	}
}

func (n *nodes) setClock(url string, reading clockReading) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.latestClock = &reading
	if known := n.find(url); known != nil {
		known.clock = &reading
	}
}

// clock returns the node's latest reading, or nil. Another node's stands in until this one has sent its time.
func (n *nodes) clock(url string) *clockReading {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if known := n.find(url); known != nil {
		return cmp.Or(known.clock, n.latestClock)
	}
	return n.latestClock
}

// slowestTime returns the time on the slowest of the nodes' clocks, or the zero time if none is known.
func (n *nodes) slowestTime(now time.Time) (slowest time.Time) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for _, known := range n.known {
		if known.clock != nil {
			remote := known.clock.remote.Add(now.Sub(known.clock.local))
			slowest = earlier(cmp.Or(slowest, remote), remote)
		}
	}
	return slowest
}

// reserveRetry returns the time until the budget allows a retry, or false if that is later than maxWait.
func (n *nodes) reserveRetry(now time.Time, maxWait time.Duration) (time.Duration, bool) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if now.After(n.refilledAt) {
		n.tokens = min(maxRetryTokens, n.tokens+now.Sub(n.refilledAt).Seconds()*retryTokensPerSecond)
		n.refilledAt = now
	}
	wait := time.Duration(max(0, (1-n.tokens)/retryTokensPerSecond) * float64(time.Second))
	if wait > maxWait {
		return 0, false
	}
	n.tokens--
	return wait, true
}

func (n *nodes) find(url string) *node {
	for _, known := range n.known {
		if known.url == url {
			return known
		}
	}
	return nil
}
