package stator

import (
	"context"
	"errors"
	"io"
	"math"
	"net/http"
	"sync/atomic"
	"testing"
	"time"
)

func TestOnlyACodecForTypedValuesUpdatesASet(t *testing.T) {
	sets := NewBucket[[]string](connect(t, startMock(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", typedMediaType)
		w.Header().Set("Stator-Meta-Type", "set")
		io.WriteString(w, `["a"]`)
	})), "b")
	keep := func(members []string, _ bool) ([]string, error) { return members, nil }
	codec := JSON[[]string]()
	codec.ContentType = typedMediaType + "; charset=utf-8"

	_, err := sets.Update(background, "k", keep)
	requireIs(t, err, ErrRefused)
	if _, err := sets.WithCodec(codec).Update(background, "k", keep); err != nil {
		t.Fatal(err)
	}
}

func TestUpdateDropsUnknownFieldsOnlyIfAllowed(t *testing.T) {
	type order struct{ Items int }
	var stored atomic.Value
	orders := NewBucket[order](connect(t, startMock(t, func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); r.Method == http.MethodPut {
			stored.Store(string(body))
		}
		io.WriteString(w, `{"Items":1,"Paid":false}`)
	})), "b")
	keep := func(o order, _ bool) (order, error) { return o, nil }

	if o, err := orders.Get(background, "k"); o.Items != 1 || err != nil {
		t.Fatal(o, err)
	}
	_, err := orders.Update(background, "k", keep)
	requireIs(t, err, ErrDecode)
	if stored.Load() != nil {
		t.Fatal("it was written")
	}
	if _, err := orders.Update(background, "k", keep, AllowLoss()); err != nil || stored.Load() != `{"Items":1}` {
		t.Fatal(stored.Load(), err)
	}
}

func TestUpdateLeavesItsQueueHoweverItEnds(t *testing.T) {
	client := connect(t, startMock(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "1") }))
	bucket, failure := NewBucket[int](client, "b"), errors.New("sold out")
	_, err := bucket.Update(background, "k", func(int, bool) (int, error) {
		ctx, cancel := context.WithTimeout(background, time.Millisecond)
		defer cancel()
		_, err := bucket.Update(ctx, "k", func(int, bool) (int, error) { panic("it has jumped the queue") })
		requireIs(t, err, context.DeadlineExceeded, ErrRefused)
		return 0, failure
	})
	requireIs(t, err, failure)
	func() {
		defer func() { recover() }()
		bucket.Update(background, "k", func(int, bool) (int, error) { panic(failure) })
	}()
	if len(client.updates.byObject) > 0 {
		t.Fatal("a queue is left")
	}
}

func TestMistakesAreRefusedWithoutARequest(t *testing.T) {
	client := connect(t, startMock(t, func(_ http.ResponseWriter, r *http.Request) { t.Errorf("sent %v", r.URL) }))
	bucket, fields := NewBucket[any](client, "b"), client.Map("b", "k")
	second := func(_ any, err error) error { return err }
	cycle := map[string]any{}
	cycle["self"] = cycle
	for name, err := range map[string]error{
		"empty key":        second(bucket.Get(background, "")),
		"bucket":           second(NewBucket[int](client, "..").Get(background, "k")),
		"context":          second(bucket.Put(background, "k", 1, Replacing("a\nb"))),
		"ttl":              second(bucket.Put(background, "k", 1, TTL(0))),
		"option":           bucket.Delete(background, "k", TTL(time.Second)),
		"invalid text":     second(bucket.Put(background, "k", "\xff")),
		"cycle":            second(bucket.Put(background, "k", cycle)),
		"codec":            second(bucket.WithCodec(Codec[any]{}).Put(background, "k", 1)),
		"no function":      second(bucket.Update(background, "k", nil)),
		"nil field":        fields.Set(background, map[string]any{"f": nil}),
		"cyclic field":     fields.Set(background, cycle),
		"bytes in a field": fields.Set(background, map[string]any{"f": []byte("a")}),
		"infinite field":   fields.Set(background, map[string]any{"f": math.Inf(1)}),
		"score":            client.SortedSet("b", "k").Set(background, map[string]float64{"m": math.NaN()}),
		"lock":             second(client.Lock(background, "b", "k", LockOptions{})),
		"endpoint":         second(New(Options{Endpoints: []string{"http://127.0.0.1:1/path"}})),
		"mixed endpoints":  second(New(Options{Endpoints: []string{"127.0.0.1:1", "https://127.0.0.1:2"}})),
	} {
		t.Run(name, func(t *testing.T) { requireIs(t, err, ErrInvalid, ErrRefused) })
	}
}

func TestRegionConfirmsApplyToWritesOfManyKeys(t *testing.T) {
	var confirmed atomic.Int32
	client := connect(t, startMock(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("region_confirms") == "all" {
			confirmed.Add(1)
		}
		w.WriteHeader(http.StatusUnprocessableEntity)
	}))
	client.route.regionConfirms = All
	for name, want := range map[string]int32{"b": 2, "strong.b": 0} {
		NewBucket[int](client, name).DeletePrefix(background, "k", nil)
		NewBucket[int](client, name).DeleteMany(background, []string{"k"}, Blind())
		if got := confirmed.Swap(0); got != want {
			t.Errorf("%s: %d requests had region_confirms, want %d", name, got, want)
		}
	}
}

func TestPropertiesSendOnlyTheirChanges(t *testing.T) {
	changes, _ := Properties{R: Majority, PW: None, W: 2, TTL: 1001 * time.Millisecond, MaxBytes: None}.changes()
	const want = `{"max_bytes":null,"pw":0,"r":"quorum","ttl":2,"w":2}`
	if got, _ := encodeJSON(changes); string(got) != want {
		t.Fatalf("got %s, want %s", got, want)
	}
}

func TestWriterIsReplacedBeforeItOverflowsOrGetsOld(t *testing.T) {
	idle, counter, now := newWriters(), object{"b", "k"}, time.Now()
	for _, test := range []struct {
		amount   int64
		later    time.Duration
		sequence int64
	}{{-1, 0, 2}, {0, 0, 2}, {1, 0, 1}, {-1, maxWriterIdle + time.Second, 1}} {
		idle.giveBack(counter, firstTally(math.MaxInt64, now))
		if got := idle.take(counter, test.amount, now.Add(test.later)); got.Sequence != test.sequence {
			t.Errorf("%+v: got %+v", test, got)
		}
	}
}

func TestAnyBytesSurviveAsAMember(t *testing.T) {
	for _, member := range []string{"", "a", "\xff", "base64:", "base64:YQ==", "$scores"} {
		document, _ := encodeJSON([]string{escape(member)})
		if got, err := decodeSet(document); err != nil || len(got) != 1 || got[0] != member {
			t.Errorf("%q became %q, %v", member, got, err)
		}
	}
}
