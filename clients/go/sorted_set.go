package stator

import (
	"cmp"
	"context"
	"math"
	"net/http"
	"strconv"
)

// A SortedSet has strings that are ordered by their scores, and then by name.
type SortedSet struct{ typed }

// SortedSet returns the sorted set at a key. It contacts no node.
func (c *Client) SortedSet(bucket, key string) *SortedSet {
	return &SortedSet{typed{c, object{bucket, key}}}
}

// An Order is the direction of a listing, a range of scores or a rank.
type Order int

// The orders.
const (
	Ascending Order = iota
	Descending
)

func (o Order) parameter() string {
	if o == Descending {
		return "desc"
	}
	return "asc"
}

// A Bound is one end of a range of scores. The zero value is unbounded.
type Bound struct{ parameter string }

// Inclusive returns a bound that includes the score.
func Inclusive(limit float64) Bound { return Bound{score(limit).String()} }

// Exclusive returns a bound that leaves out the score.
func Exclusive(limit float64) Bound { return Bound{"(" + score(limit).String()} }

// A ScoreRange selects members of a sorted set.
type ScoreRange struct {
	Min, Max Bound
	Order    Order
	// Offset is the number of members to skip.
	Offset int
	// Limit is the maximum number of members: 100 by default, and at most 4,096.
	Limit int
	// After is the previous page's Next.
	After string
}

// A ScoredMember is a member of a sorted set.
type ScoredMember struct {
	Member string
	Score  float64
}

// ByScore returns members in the order of their scores.
func (s *SortedSet) ByScore(ctx context.Context, scores ScoreRange) (Page[[]ScoredMember], error) {
	var page Page[[]ScoredMember]
	result, err := s.get(ctx, query{
		"order":  scores.Order.parameter(),
		"min":    scores.Min.parameter,
		"max":    scores.Max.parameter,
		"offset": formatCount(scores.Offset),
		"limit":  strconv.Itoa(cmp.Or(scores.Limit, defaultPageLimit)),
		"after":  scores.After,
	})
	if err != nil || result.status == http.StatusNotFound {
		return page, err
	}
	var items []struct {
		Member string
		Score  score
	}
	if err := result.parse(&items); err != nil {
		return page, err
	}
	for _, item := range items {
		page.Members = append(page.Members, ScoredMember{unescape(item.Member), float64(item.Score)})
	}
	page.Next = result.header.Get("Stator-Next")
	return page, nil
}

// Count returns the number of members with a score between the bounds.
func (s *SortedSet) Count(ctx context.Context, lowest, highest Bound) (count int, err error) {
	result, err := s.get(ctx, query{"count": "true", "min": lowest.parameter, "max": highest.parameter})
	if err == nil && result.status != http.StatusNotFound {
		err = result.parse(&count)
	}
	return count, err
}

// Rank returns a member's position, counted from 0, or [ErrNotFound].
func (s *SortedSet) Rank(ctx context.Context, member string, order Order) (int, error) {
	result, err := s.get(ctx, query{"rank": memberParameter(member), "order": order.parameter()})
	if err != nil {
		return 0, err
	}
	if result.status == http.StatusNotFound {
		return 0, s.notFound(member)
	}
	var document struct{ Rank int }
	err = result.parse(&document)
	return document.Rank, err
}

// Score returns a member's score, or [ErrNotFound].
func (s *SortedSet) Score(ctx context.Context, member string) (float64, error) {
	document, err := s.readMember(ctx, KindSortedSet, member)
	if err != nil {
		return 0, err
	}
	if document == nil {
		return 0, s.notFound(member)
	}
	// Here every score is text.
	var value score
	if value.UnmarshalJSON(document) != nil || document[0] != '"' {
		return 0, s.wrongType(KindSortedSet)
	}
	return float64(value), nil
}

// Page returns some scores by member. The pages are in no particular order.
func (s *SortedSet) Page(ctx context.Context, options PageOptions) (Page[map[string]float64], error) {
	return readPage(ctx, s.typed, KindSortedSet, options, decodeScores)
}

// Set inserts these members or replaces their scores, and keeps the others.
func (s *SortedSet) Set(ctx context.Context, scores map[string]float64) error {
	if len(scores) == 0 {
		return nil
	}
	updates := make(map[string]score, len(scores))
	for member, value := range scores {
		if math.IsNaN(value) {
			return invalid("NaN can't be a score: give %q a number", member)
		}
		updates[escape(member)] = score(value)
	}
	_, err := s.update(ctx, map[string]any{"scores": updates})
	return err
}

// Add adds to a score, never twice, and returns the score that one replica knows.
func (s *SortedSet) Add(ctx context.Context, member string, amount float64) (float64, error) {
	number, err := encodeNumber(strconv.FormatFloat(amount, 'f', -1, 64))
	if err != nil {
		return 0, err
	}
	// Increments of scores have no id.
	update := map[string]any{"scores": map[string]any{escape(member): map[string]any{"add": number}}}
	document, err := s.updateOnce(ctx, update)
	if err != nil {
		return 0, err
	}
	scores, err := decodeScores(document)
	return scores[member], err
}

// Remove removes members.
func (s *SortedSet) Remove(ctx context.Context, members ...string) error {
	return s.removeEach(ctx, "scores", members)
}

func (s *SortedSet) notFound(member string) *Error {
	return newError(ErrNotFound, "%v has no member %q", s.object, member)
}
