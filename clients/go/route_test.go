package stator

import (
	"context"
	"net/http"
	"slices"
	"testing"
	"time"
)

var epoch = time.Unix(1_000_000, 0)

func TestFailedNodeIsAvoidedUntilItPassesAProbe(t *testing.T) {
	n := newNodes([]string{"a", "b"}, true)
	n.failed("a", epoch)
	n.failed("a", epoch) // Counts once.
	now := epoch
	for _, seconds := range []time.Duration{1, 2, 4, 8, 16, 30, 30} {
		now = now.Add(seconds * time.Second)
		_, isEarly := n.claimProbe(now.Add(-1), false)
		url, _ := n.claimProbe(now, false)
		if isEarly || url != "a" || n.order()[0] != "b" {
			t.Fatalf("after %d s: early: %v, probe: %q, order: %v", seconds, isEarly, url, n.order())
		}
	}
	n.passedProbe("a", false)
	eventually(t, "a gets requests", func() bool { return n.order()[0] == "a" })
}

func TestLoadBalancerIsUsedWhileNoMemberIsHealthy(t *testing.T) {
	n := newNodes([]string{"balancer"}, false)
	n.setMembers([]string{"a"}, epoch)
	before := n.order()
	n.passedProbe("a", false)
	if after := n.order(); before[0] != "balancer" || !slices.Equal(after, []string{"a", "balancer"}) {
		t.Fatal(before, after)
	}
}

func TestRetryBudgetRefills(t *testing.T) {
	n := newNodes([]string{"a"}, true)
	available := func(now time.Time) (count int) {
		for ; count < 1000; count++ {
			if _, ok := n.reserveRetry(now, 0); !ok {
				break
			}
		}
		return count
	}
	if first, second := available(epoch), available(epoch.Add(time.Second)); first != 100 || second != 10 {
		t.Fatal(first, second)
	}
}

// recordAttempts replaces a client's I/O with nodes of which the first is frozen.
func recordAttempts(client *Client) *[]time.Duration {
	var timeouts []time.Duration
	client.route.now = func() time.Time { return epoch }
	client.route.exchange = func(_ context.Context, _ string, req request, maxSilence time.Duration) response {
		if timeouts = append(timeouts, maxSilence); len(timeouts) == 1 {
			return response{lost: &noResponse{maybeSent: true, timedOut: true}}
		}
		return response{status: http.StatusNoContent, header: http.Header{"Stator-Request-Id": {"1"}}}
	}
	return &timeouts
}

func TestFrozenNodeGetsOnlyAShareOfTheContextsTime(t *testing.T) {
	client := connect(t, "127.0.0.1:1", "127.0.0.1:2")
	timeouts := recordAttempts(client)
	ctx, cancel := context.WithTimeout(background, long)
	defer cancel()
	if _, err := client.route.send(ctx, membersRequest, 100*long); err != nil || (*timeouts)[0] > long/4 {
		t.Fatal(*timeouts, err)
	}
}

func TestLargeUpdateGetsOnlyHalfOfTheContextsTime(t *testing.T) {
	client := connect(t, "127.0.0.1:1", "127.0.0.1:2")
	timeouts := recordAttempts(client)
	*timeouts = append(*timeouts, 0) // No node is frozen.
	ctx, cancel := context.WithTimeout(background, 8*time.Second)
	defer cancel()
	client.route.newAttempts(ctx, long).send(ctx, request{method: http.MethodPost, members: 1000})
	if len(*timeouts) != 3 || (*timeouts)[2] > 4*time.Second {
		t.Fatal(*timeouts)
	}
}

func TestLargeUploadProbesFirstAndGetsMoreTime(t *testing.T) {
	client := connect(t, "127.0.0.1:1", "127.0.0.1:2")
	timeouts := recordAttempts(client)
	upload := request{method: http.MethodPost, body: make([]byte, 1<<20), isUnrepeatable: true}
	_, err := client.route.send(background, upload, 8*time.Second)
	if want := []time.Duration{2 * time.Second, 3 * time.Second, 56 * time.Second}; err != nil || !slices.Equal(*timeouts, want) {
		t.Fatal(*timeouts, err)
	}
}

func TestCancelledWaitForAnEarlierAttemptIsIndeterminate(t *testing.T) {
	client := connect(t, "127.0.0.1:1", "127.0.0.1:2")
	timeouts := recordAttempts(client)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	client.route.sleep = func(context.Context, time.Duration) {
		if len(*timeouts) == 2 {
			cancel()
		}
	}
	_, err := client.route.send(ctx, request{method: http.MethodPut}, long)
	requireIs(t, err, context.Canceled, ErrIndeterminate)
}
