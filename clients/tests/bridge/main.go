// Command bridge executes the calls of go_adapter.py, one JSON document per line.
//
// It needs a copy of the client that includes seam.go.in.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	stator "stator.invalid/client"
)

type document = map[string]any

// A call has the arguments of all methods. Its Method is "return" if it is the result of a callback.
type call struct {
	ID, Handle  int64
	Method      string
	Bucket, Key string

	Options stator.Options
	Env     map[string]string
	Step    *time.Duration
	Script  [][][2]float64

	IsBytes    bool
	Merge      int64
	Quorums    stator.Quorums
	Value      any
	Values     document
	Keys       []string
	Context    *string
	Contexts   map[string]string
	TTL, Wait  time.Duration
	IfVersion  *uint64
	Fence      *uint64
	Function   int64
	Properties stator.Properties
	Range      stator.Range
	Feed       stator.FeedOptions

	Name     string
	Names    []string
	Amount   json.Number
	Times    int
	Page     stator.PageOptions
	Scores   map[string]string
	Min, Max string
	ByScore  stator.ScoreRange
}

var (
	ctx     = context.Background()
	handles sync.Map
	lastID  atomic.Int64
	output  sync.Mutex
)

func main() {
	decoder := json.NewDecoder(os.Stdin)
	decoder.UseNumber()
	decoder.DisallowUnknownFields()
	for {
		c := new(call)
		if err := decoder.Decode(c); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		go func() {
			if value, err := c.execute(); err != nil {
				send(document{"id": c.ID, "error": describe(err)})
			} else {
				send(document{"id": c.ID, "value": value})
			}
		}()
	}
}

func send(message document) {
	line, err := json.Marshal(message)
	if err == nil {
		output.Lock()
		defer output.Unlock()
		_, err = os.Stdout.Write(append(line, '\n'))
	}
	if err != nil {
		log.Fatal(err)
	}
}

func keep(value any) int64 {
	id := lastID.Add(1)
	handles.Store(id, value)
	return id
}

func handle[T any](c *call) T {
	value, _ := handles.Load(c.Handle)
	return value.(T)
}

// callBack calls a function of the scenario.
func callBack(function int64, argument any) any {
	result := make(chan any)
	send(document{"callback": keep(result), "function": function, "argument": argument})
	return <-result
}

func (c *call) execute() (any, error) {
	switch receiver, method, _ := strings.Cut(c.Method, "."); receiver {
	case "return":
		handle[chan any](c) <- c.Value
		return nil, nil
	case "clock":
		clock.set(c.Step)
		return nil, nil
	case "connect":
		client, err := c.connect()
		return keep(client), err
	case "simulate":
		attempts, err := handle[*stator.Client](c).Simulate(c.Script)
		if err != nil {
			return []any{attempts, describe(err)["name"]}, nil
		}
		return []any{attempts, "written"}, nil
	case "bucket":
		return c.onBucket(method)
	case "entry":
		return c.onEntry(method)
	case "iterator":
		return c.onIterator(method)
	case "lock":
		return c.onLock(method)
	case "counter":
		return c.onCounter(method)
	case "set":
		return c.onSet(method)
	case "map":
		return c.onMap(method)
	case "sorted_set":
		return c.onSortedSet(method)
	}
	return nil, c.unknown()
}

func (c *call) unknown() error { return fmt.Errorf("the bridge has no method %s", c.Method) }

var environment sync.Mutex

func (c *call) connect() (*stator.Client, error) {
	environment.Lock()
	defer environment.Unlock()
	for name, value := range c.Env {
		os.Setenv(name, value)
		defer os.Unsetenv(name)
	}
	client, err := stator.New(c.Options)
	if err == nil {
		client.SetClock(clock.now)
	}
	return client, err
}

// A steppedClock advances by its step with each reading, or by real time if it has none.
type steppedClock struct {
	mutex   sync.Mutex
	step    *time.Duration
	reading time.Time
}

var clock steppedClock

func (s *steppedClock) set(step *time.Duration) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.step, s.reading = step, time.Now()
}

func (s *steppedClock) now() time.Time {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.step == nil {
		return time.Now()
	}
	s.reading = s.reading.Add(*s.step)
	return s.reading
}

// pythonErrors has the specific ones first.
var pythonErrors = []struct {
	name string
	kind error
}{
	{"ValueError", stator.ErrInvalid},
	{"UnavailableError", stator.ErrUnavailable},
	{"AccessError", stator.ErrAccess},
	{"ConditionFailedError", stator.ErrConditionFailed},
	{"PositionExpiredError", stator.ErrPositionExpired},
	{"LockHeldError", stator.ErrLockHeld},
	{"RefusedError", stator.ErrRefused},
	{"IndeterminateError", stator.ErrIndeterminate},
	{"LockLostError", stator.ErrLockLost},
	{"SiblingsError", stator.ErrSiblings},
	{"DecodeError", stator.ErrDecode},
	{"NotFound", stator.ErrNotFound},
}

func describe(err error) document {
	description := document{"name": "unknown", "message": err.Error()}
	var batch *stator.BatchError
	if errors.As(err, &batch) {
		failures := document{}
		for key, failure := range batch.Errors {
			failures[key] = describe(failure)
		}
		description["name"], description["errors"] = "BatchError", failures
		return description
	}
	var details *stator.Error
	if errors.As(err, &details) {
		description["status"], description["code"], description["version"] = details.Status, details.Code, details.Version
	}
	for _, python := range pythonErrors {
		if errors.Is(err, python.kind) {
			description["name"] = python.name
			break
		}
	}
	return description
}
