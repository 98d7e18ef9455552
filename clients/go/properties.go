package stator

import (
	"context"
	"encoding/json"
	"net/http"
	"strconv"
	"time"
)

// A Level is a number of replicas or regions, [Majority] or [All]. Zero selects the default.
type Level int

const (
	// None removes a time to live or a limit in [Properties], and stands for a [Level] of 0.
	None = -1
	// Majority is more than half of the replicas or regions.
	Majority Level = -2
	// All is every replica or region.
	All Level = -3
)

func (l Level) parameter() string {
	switch l {
	case None:
		return "0"
	case Majority:
		return "quorum"
	case All:
		return "all"
	}
	return formatCount(int(l))
}

// UnmarshalJSON reads a level as nodes write it.
func (l *Level) UnmarshalJSON(document []byte) error {
	named := map[string]Level{`"one"`: 1, `"quorum"`: Majority, `"all"`: All}
	if level, ok := named[string(document)]; ok {
		*l = level
		return nil
	}
	return json.Unmarshal(document, (*int)(l))
}

// A QuorumMode says whether fallbacks count towards a quorum.
type QuorumMode string

// The quorum modes.
const (
	Strict QuorumMode = "strict"
	Sloppy QuorumMode = "sloppy"
)

// Conflicts says what happens to concurrent writes.
type Conflicts string

// The ways to handle conflicts.
const (
	KeepSiblings  Conflicts = "siblings"
	LastWriteWins Conflicts = "lww"
)

// Quorums override those of a bucket's properties. Zero fields keep them.
type Quorums struct {
	R, W   Level
	Quorum QuorumMode
}

func (q Quorums) query() query {
	return query{"r": q.R.parameter(), "w": q.W.parameter(), "quorum": string(q.Quorum)}
}

// Properties are the settings of a bucket. In a result, a zero TTL or limit means that there is none.
type Properties struct {
	// Conflicts and N are fixed when the bucket is created.
	Conflicts Conflicts `json:"conflicts"`
	N         int       `json:"n"`

	R              Level      `json:"r"`
	W              Level      `json:"w"`
	DW             Level      `json:"dw"`
	PR             Level      `json:"pr"`
	PW             Level      `json:"pw"`
	NodeConfirms   Level      `json:"node_confirms"`
	RegionConfirms Level      `json:"region_confirms"`
	Quorum         QuorumMode `json:"quorum"`

	// TTL is the default time to live of values.
	TTL               time.Duration `json:"-"`
	MaxSiblings       int           `json:"max_siblings"`
	RequestsPerSecond int           `json:"requests_per_second"`
	MaxObjectBytes    int64         `json:"max_object_bytes"`
	MaxBytes          int64         `json:"max_bytes"`

	// Exists is false if these are the defaults for a bucket that doesn't exist yet. Configure ignores it.
	Exists bool `json:"made"`
}

func (p Properties) changes() (map[string]any, error) {
	ttl := int64(p.TTL)
	if p.TTL != 0 && p.TTL != None {
		var err error
		if ttl, err = ttlSeconds(p.TTL); err != nil {
			return nil, err
		}
	}
	changes := map[string]any{}
	for name, number := range map[string]int64{
		"n": int64(p.N), "ttl": ttl, "max_siblings": int64(p.MaxSiblings), "max_bytes": p.MaxBytes,
		"requests_per_second": int64(p.RequestsPerSecond), "max_object_bytes": p.MaxObjectBytes,
	} {
		if number == None {
			changes[name] = nil
		} else if number != 0 {
			changes[name] = number
		}
	}
	for name, text := range map[string]string{
		"conflicts": string(p.Conflicts), "quorum": string(p.Quorum),
		"r": p.R.parameter(), "w": p.W.parameter(), "dw": p.DW.parameter(),
		"pr": p.PR.parameter(), "pw": p.PW.parameter(),
		"node_confirms": p.NodeConfirms.parameter(), "region_confirms": p.RegionConfirms.parameter(),
	} {
		if number, err := strconv.Atoi(text); err == nil {
			changes[name] = number
		} else if text != "" {
			changes[name] = text
		}
	}
	return changes, nil
}

// Configure creates the bucket or changes its properties, and returns all of them. Zero fields stay as they are.
func (b *Bucket[T]) Configure(ctx context.Context, properties Properties) (Properties, error) {
	changes, err := properties.changes()
	if err != nil {
		return Properties{}, err
	}
	req := request{method: http.MethodPut, headers: headers{"content-type": "application/json"}}
	if req.body, err = encodeJSON(changes); err != nil {
		return Properties{}, invalid("the properties can't be encoded: %v", err)
	}
	return parseProperties(b.administer(ctx, nil, req))
}

// Properties returns the bucket's properties, or the defaults if it doesn't exist yet.
func (b *Bucket[T]) Properties(ctx context.Context) (Properties, error) {
	return parseProperties(b.administer(ctx, nil, request{method: http.MethodGet}))
}

// Drop deletes the bucket with all its objects and its properties, for good. Its name can be used again.
func (b *Bucket[T]) Drop(ctx context.Context) error {
	// A second drop would remove what was written since the first.
	_, err := b.administer(ctx, query{"confirm": b.name}, request{method: http.MethodDelete, isUnrepeatable: true})
	return err
}

func (b *Bucket[T]) administer(ctx context.Context, parameters query, req request) (_ response, err error) {
	if req.target, err = target("buckets", b.name, parameters); err != nil {
		return response{}, err
	}
	return b.client.route.send(ctx, req, b.client.route.timeout)
}

func parseProperties(result response, err error) (Properties, error) {
	var document struct {
		Properties
		Seconds int64 `json:"ttl"`
	}
	if err == nil {
		err = result.parse(&document)
	}
	const maxSeconds = int64(1<<63-1) / int64(time.Second)
	document.TTL = time.Duration(min(document.Seconds, maxSeconds)) * time.Second
	return document.Properties, err
}
