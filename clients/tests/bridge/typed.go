package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"strings"
	"time"

	stator "stator.invalid/client"
)

type typed interface {
	Delete(context.Context) error
	Expire(context.Context, time.Duration) error
}

func (c *call) onTyped(object typed, method string) (any, error) {
	switch method {
	case "delete":
		return nil, object.Delete(ctx)
	case "expire":
		return nil, object.Expire(ctx, c.TTL)
	}
	return nil, c.unknown()
}

// increment runs add as often as the call asks, all at once, and returns one of the totals.
func (c *call) increment(add func(amount int64) (int64, error)) (total int64, err error) {
	amount, err := c.Amount.Int64()
	if err != nil {
		return 0, err
	}
	others := make(chan error, max(1, c.Times)-1)
	for range cap(others) {
		go func() {
			_, err := add(amount)
			others <- err
		}()
	}
	total, err = add(amount)
	for range cap(others) {
		err = errors.Join(err, <-others)
	}
	return total, err
}

func (c *call) onCounter(method string) (any, error) {
	counter := handle[*stator.Client](c).Counter(c.Bucket, c.Key)
	switch method {
	case "get":
		return counter.Get(ctx)
	case "add":
		return c.increment(func(amount int64) (int64, error) { return counter.Add(ctx, amount) })
	}
	return c.onTyped(counter, method)
}

func (c *call) onSet(method string) (any, error) {
	set := handle[*stator.Client](c).Set(c.Bucket, c.Key)
	switch method {
	case "get":
		return set.Get(ctx)
	case "page":
		return set.Page(ctx, c.Page)
	case "has":
		return set.Has(ctx, c.Name)
	case "add":
		return nil, set.Add(ctx, c.Names...)
	case "remove":
		return nil, set.Remove(ctx, c.Names...)
	}
	return c.onTyped(set, method)
}

func (c *call) onMap(method string) (any, error) {
	fields := handle[*stator.Client](c).Map(c.Bucket, c.Key)
	switch method {
	case "get":
		return fields.Get(ctx)
	case "page":
		return fields.Page(ctx, c.Page)
	case "field":
		return fields.Field(ctx, c.Name)
	case "set":
		return nil, fields.Set(ctx, c.Values)
	case "remove":
		return nil, fields.Remove(ctx, c.Names...)
	case "add":
		return c.increment(func(amount int64) (int64, error) { return fields.Add(ctx, c.Name, amount) })
	}
	return c.onTyped(fields, method)
}

func (c *call) onSortedSet(method string) (any, error) {
	set := handle[*stator.Client](c).SortedSet(c.Bucket, c.Key)
	switch method {
	case "by_score":
		c.ByScore.Min, c.ByScore.Max = parseBound(c.Min), parseBound(c.Max)
		page, err := set.ByScore(ctx, c.ByScore)
		pairs := [][2]string{}
		for _, scored := range page.Members {
			pairs = append(pairs, [2]string{scored.Member, fmt.Sprint(scored.Score)})
		}
		return stator.Page[any]{Members: pairs, Next: page.Next}, err
	case "count":
		return set.Count(ctx, parseBound(c.Min), parseBound(c.Max))
	case "rank":
		return set.Rank(ctx, c.Name, c.ByScore.Order)
	case "score":
		score, err := set.Score(ctx, c.Name)
		return fmt.Sprint(score), err
	case "add":
		score, err := set.Add(ctx, c.Name, parseScore(c.Amount.String()))
		return fmt.Sprint(score), err
	case "page":
		page, err := set.Page(ctx, c.Page)
		return stator.Page[any]{Members: formatScores(page.Members), Next: page.Next}, err
	case "set":
		scores := map[string]float64{}
		for member, text := range c.Scores {
			scores[member] = parseScore(text)
		}
		return nil, set.Set(ctx, scores)
	case "remove":
		return nil, set.Remove(ctx, c.Names...)
	}
	return c.onTyped(set, method)
}

// Scores cross the bridge as text, since JSON has no infinity.
func parseScore(text string) float64 {
	score, err := strconv.ParseFloat(text, 64)
	if err != nil {
		log.Fatal(err)
	}
	return score
}

func formatScores(scores map[string]float64) map[string]string {
	texts := map[string]string{}
	for member, score := range scores {
		texts[member] = fmt.Sprint(score)
	}
	return texts
}

func parseBound(text string) stator.Bound {
	if text == "" {
		return stator.Bound{}
	}
	if score, ok := strings.CutPrefix(text, "("); ok {
		return stator.Exclusive(parseScore(score))
	}
	return stator.Inclusive(parseScore(text))
}
