package stator

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

const maxQueryBytes = 64_000

// query has the parameters of a URL. Empty ones aren't sent, except a prefix: a listing without one is unordered.
type query map[string]string

// headers has lower-case names.
type headers map[string]string

type request struct {
	method  string
	target  string
	headers headers
	body    []byte
	// isUnrepeatable forbids another attempt after one with an unknown outcome.
	isUnrepeatable bool
	// isHarmlessIfLate is set for a tally, which has an id, and for a batch of reads.
	isHarmlessIfLate bool
	// needsID is set for a write of a strong key. All its attempts get the same idempotency key.
	needsID bool
	// members is how many members of a collection it changes.
	members int
	// connectTimeout, if set, is a shorter timeout for connecting, including the TLS handshake.
	connectTimeout time.Duration
}

func (r request) isWrite() bool { return r.method != http.MethodGet }

// needsDeadline reports whether a delayed attempt could undo a write that follows the acknowledged retry.
func (r request) needsDeadline() bool {
	return r.isWrite() && !r.isUnrepeatable && !r.isHarmlessIfLate && !r.needsID
}

// withHeader returns a copy that has this header too.
func (r request) withHeader(name, value string) request {
	all := headers{name: value}
	maps.Copy(all, r.headers)
	r.headers = all
	return r
}

// A response is the result of an attempt. If lost is set, it has nothing else.
type response struct {
	status int
	header http.Header
	body   []byte
	lost   *noResponse
}

type noResponse struct {
	cause     string
	maybeSent bool
	timedOut  bool
}

var endedEarly = &noResponse{cause: "the response has ended early", maybeSent: true}

func (r response) isFromNode() bool { return r.header.Get("Stator-Request-Id") != "" }

// answers reports whether the response is a result. A proxy's 404 doesn't mean that the key is missing.
func (r response) answers(req request) bool {
	return r.isFromNode() && isResult(r.status, req.isWrite())
}

func isResult(status int, isWrite bool) bool {
	return status/100 == 2 || !isWrite && (status == http.StatusMultipleChoices || status == http.StatusNotFound)
}

// failure classifies a response that is no result.
func (r response) failure(node string, isWrite bool) *Error {
	if r.lost != nil {
		kind := ErrUnavailable
		if isWrite && r.lost.maybeSent {
			kind = ErrIndeterminate
		}
		return newError(kind, "no response from %s: %s", node, r.lost.cause)
	}
	var problem struct {
		Type, Detail, Outcome string
		Version               uint64
	}
	if json.Unmarshal(r.body, &problem) != nil {
		problem.Detail = strings.ToValidUTF8(strings.TrimSpace(string(r.body[:min(200, len(r.body))])), "?")
	}
	err := newError(ErrRefused, "%s responded with %d: %s", node, r.status, cmp.Or(problem.Detail, "is it a Stator node?"))
	err.Status, err.Code = r.status, problem.Type[strings.LastIndex(problem.Type, "/")+1:]
	// A proxy may send 503 after it has forwarded the request. A node's 503 has one of these headers.
	impliesRefusal := r.status/100 == 4 || r.status == 501 || r.status == 503 && (r.isFromNode() || r.header.Get("retry-after") != "")
	isRefused := problem.Outcome == "refused" || problem.Outcome == "" && impliesRefusal
	switch {
	case isWrite && !isRefused:
		err.kind = ErrIndeterminate
	case r.status == 412:
		err.kind, err.Version = ErrConditionFailed, problem.Version
	// Of the 429s, only a rate limit passes by itself.
	case err.Code == "too-fast" || slices.Contains([]int{408, 500, 502, 503, 504}, r.status):
		err.kind = ErrUnavailable
	case r.status == 401 || r.status == 403:
		err.kind = ErrAccess
	case r.status == 410:
		err.kind = ErrPositionExpired
	}
	return err
}

// parse decodes a JSON document of the protocol.
func (r response) parse(document any) error {
	if err := json.Unmarshal(r.body, document); err != nil {
		return malformed(err)
	}
	return nil
}

func malformed(cause error) *Error {
	return newError(ErrDecode, "a node's response is malformed (%v): check for a proxy that changes responses", cause)
}

func percentEncode(text string) string {
	return strings.ReplaceAll(url.QueryEscape(text), "+", "%20")
}

func (q query) encode() string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(q)) {
		if q[name] != "" || name == "prefix" {
			pairs = append(pairs, name+"="+percentEncode(q[name]))
		}
	}
	return strings.Join(pairs, "&")
}

// with returns a copy that has these parameters too.
func (q query) with(more query) query {
	all := make(query, len(q)+len(more))
	maps.Copy(all, q)
	maps.Copy(all, more)
	return all
}

func target(resource, bucket string, parameters query) (string, error) {
	if bucket == "" || bucket == "." || bucket == ".." {
		return "", invalid("%q can't be the name of a bucket in a URL: choose another", bucket)
	}
	encoded := parameters.encode()
	if len(encoded) > maxQueryBytes {
		return "", invalid("the key is too long for a URL: use at most %d characters after percent-encoding", maxQueryBytes)
	}
	return "/v1/" + resource + "/" + percentEncode(bucket) + "?" + encoded, nil
}

// An object names a key of a bucket.
type object struct{ bucket, key string }

func (o object) String() string { return o.bucket + "/" + o.key }

func (o object) target(parameters query) (string, error) {
	if o.key == "" {
		return "", invalid("a key must not be empty")
	}
	return target("kv", o.bucket, parameters.with(query{"key": o.key}))
}

func isStrong(bucket string) bool { return strings.HasPrefix(bucket, "strong.") }

// newUUID returns a UUID of version 7, as nodes require for an idempotency key.
func newUUID(millis int64) string {
	var id [16]byte
	binary.BigEndian.PutUint64(id[:], uint64(millis)<<16)
	if _, err := rand.Read(id[6:]); err != nil {
		panic(err) // A repeated id would lose writes.
	}
	id[6], id[8] = id[6]&0x0f|0x70, id[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
}

// requireVersion makes a write conditional. Version 0 requires a missing key.
func (h headers) requireVersion(version uint64) headers {
	if version == 0 {
		h["if-none-match"] = "*"
	} else {
		h["if-match"] = fmt.Sprintf(`"%d"`, version)
	}
	return h
}

func parseVersion(etag string) uint64 {
	version, err := strconv.ParseUint(strings.Trim(strings.TrimPrefix(etag, "W/"), `"`), 10, 64)
	if err != nil {
		return 0
	}
	return version
}

// ttlSeconds rounds up to the whole seconds that nodes count, so that no value or lease ends early.
func ttlSeconds(ttl time.Duration) (int64, error) {
	if ttl <= 0 {
		return 0, invalid("%v can't be a time to live: use a positive duration", ttl)
	}
	return int64((ttl-1)/time.Second) + 1, nil
}

// formatCount leaves out 0, which selects the default.
func formatCount(count int) string {
	if count == 0 {
		return ""
	}
	return strconv.Itoa(count)
}
