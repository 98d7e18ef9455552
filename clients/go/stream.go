package stator

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
)

const endMark = "stator-end-mark"

// A line is one JSON document of a listing, a deletion by prefix or a feed.
type line struct {
	Key, Cursor, Context, ETag string
	Values                     []sibling
	// Paged is set if the members of a collection come separately.
	Paged Kind
	End   bool

	Deleted int64
	Done    bool

	Event    string
	Value    []byte
	Removed  []string
	Position string
	CaughtUp bool `json:"caught_up"`

	// Of a problem.
	Status int
	Detail *string
}

func parseLine(text []byte) (*line, error) {
	parsed := new(line)
	err := json.Unmarshal(text, parsed)
	if err == nil {
		// The keys . and .. are sent as queries.
		parsed.Key, err = url.PathUnescape(strings.TrimPrefix(parsed.Key, "?key="))
	}
	return parsed, err
}

// A stream reads a response that arrives as lines of JSON, and continues on another node if its node fails.
type stream struct {
	client     *Client
	maxSilence time.Duration
	// maxSilenceLimit is how far maxSilence grows after timeouts.
	maxSilenceLimit time.Duration
	// nextRequest returns the request that continues the stream.
	nextRequest func() (request, error)
	// receive handles a line, and reports whether the stream goes on.
	receive func(*line) (bool, error)
	// isUnrepeatable forbids further attempts.
	isUnrepeatable bool

	node     string
	failures int
	deadline time.Time
}

// progressed gives the next failure a whole timeout again.
func (s *stream) progressed() { s.failures = 0 }

// run ends when receive says so, when another attempt won't help, or when none has helped for the client's timeout.
func (s *stream) run(ctx context.Context) error {
	route := s.client.route
	route.resolver.findSeedAddress(ctx)
	var last *Error
	for {
		if cause := route.ended(ctx); cause != nil {
			return interrupted(cause, last)
		}
		req, err := s.nextRequest()
		if err != nil {
			return err
		}
		s.pickNode(ctx)
		result, err := s.attempt(ctx, req)
		if result == nil {
			return err
		}
		last = result.failure(s.node, req.isWrite())
		if route.ended(ctx) != nil {
			continue
		}
		if result.lost != nil && result.lost.timedOut {
			s.maxSilence = min(s.maxSilenceLimit, 2*s.maxSilence)
		}
		if !s.backOff(ctx, last) {
			return last
		}
	}
}

func (s *stream) pickNode(ctx context.Context) {
	route := s.client.route
	route.discover(ctx, share(ctx, route.timeout))
	route.probeDueNode(ctx, share(ctx, route.timeout), s.failures > 0)
	order := route.nodes.order()
	if len(order) == 1 {
		s.maxSilence = s.maxSilenceLimit
	} else if order[0] == s.node {
		order = order[1:]
	}
	s.node = order[0]
}

// attempt returns the response that has cut the stream short, or nil if the stream has ended.
func (s *stream) attempt(ctx context.Context, req request) (*response, error) {
	route := s.client.route
	cut := func(result response) (*response, error) { return &result, nil }
	call, err := s.client.transport.open(ctx, s.node, route.address(s.node, req), s.maxSilence)
	defer call.close()
	if err != nil {
		return cut(call.lost(err))
	}
	if call.response.StatusCode != http.StatusOK || !(response{header: call.response.Header}).isFromNode() {
		return cut(call.readAll())
	}
	route.nodes.succeeded(s.node)

	// An older node promises no end mark: its listing is complete if its response is.
	endsWithResponse := req.headers[endMark] != "" && call.response.Header.Get(endMark) == ""
	for reader := bufio.NewReader(call); route.ended(ctx) == nil; route.discover(ctx, share(ctx, route.timeout)) {
		text, err := reader.ReadBytes('\n')
		switch {
		case err == io.EOF && len(text) == 0 && endsWithResponse:
			return nil, nil
		case err == io.EOF:
			return cut(response{lost: endedEarly})
		case err != nil:
			return cut(call.lost(err))
		case len(bytes.TrimSpace(text)) == 0:
			continue
		}
		parsed, err := parseLine(text)
		if err != nil {
			return cut(response{lost: &noResponse{cause: "a line is malformed: " + err.Error(), maybeSent: true}})
		}
		if parsed.Event == "error" || parsed.Detail != nil {
			return cut(response{status: cmp.Or(parsed.Status, http.StatusServiceUnavailable), body: text})
		}
		if goesOn, err := s.receive(parsed); !goesOn || err != nil {
			if parsed.End || parsed.Done {
				_, _ = reader.Peek(1) // Reaching the end of the response keeps the connection.
			}
			return nil, err
		}
	}
	return cut(response{lost: endedEarly})
}

// backOff waits for the next attempt, or returns false if there is to be none.
func (s *stream) backOff(ctx context.Context, err *Error) bool {
	route := s.client.route
	now := route.now()
	if s.failures == 0 {
		s.deadline = now.Add(route.timeout)
	}
	if err.isTransient() {
		route.nodes.failed(s.node, now)
	}
	if err.kind != ErrUnavailable || s.isUnrepeatable || !now.Before(s.deadline) {
		return false
	}
	wait, ok := route.nodes.reserveRetry(now, s.deadline.Sub(now))
	if ok {
		s.failures++
		route.sleep(ctx, max(wait, pause(s.failures)))
	}
	return ok
}
