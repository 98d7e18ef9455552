package stator

import (
	"bytes"
	"errors"
	"unicode/utf8"
)

const (
	jsonMediaType  = "application/json"
	textMediaType  = "text/plain; charset=utf-8"
	bytesMediaType = "application/octet-stream"
)

// A Codec converts the values of a bucket to and from bytes.
type Codec[T any] struct {
	ContentType string
	Encode      func(T) ([]byte, error)
	Decode      func([]byte) (T, error)

	// checkLossless fails if decoding and encoding these bytes would lose data.
	checkLossless func([]byte) error
}

var errNotUTF8 = errors.New("it has text that isn't valid UTF-8")

// JSON returns the default codec. It follows encoding/json, but keeps a value exactly or refuses it: numbers in an
// `any` are a json.Number, and text that isn't valid Unicode is an error.
func JSON[T any]() Codec[T] {
	return Codec[T]{
		ContentType: jsonMediaType,
		// A pointer makes the value addressable, so that methods with pointer receivers apply in both directions.
		Encode: func(value T) ([]byte, error) { return encodeJSON(&value) },
		Decode: func(document []byte) (value T, err error) {
			err = decodeJSON(document, &value)
			return value, err
		},
		checkLossless: func(document []byte) error { return checkLosslessJSON(document, new(T)) },
	}
}

// Text returns the codec for UTF-8 text.
func Text() Codec[string] {
	return Codec[string]{
		ContentType: textMediaType,
		Encode: func(text string) ([]byte, error) {
			if !utf8.ValidString(text) {
				return nil, errNotUTF8
			}
			return []byte(text), nil
		},
		Decode: func(data []byte) (string, error) {
			if !utf8.Valid(data) {
				return "", errNotUTF8
			}
			return string(data), nil
		},
	}
}

// Bytes returns the codec for any bytes.
func Bytes() Codec[[]byte] {
	// net/http may still read a body after a cancelled request has returned.
	clone := func(data []byte) ([]byte, error) { return bytes.Clone(data), nil }
	return Codec[[]byte]{ContentType: bytesMediaType, Encode: clone, Decode: clone}
}

var errIncompleteCodec = invalid("a codec needs a ContentType, Encode and Decode")

func (c Codec[T]) isComplete() bool { return c.ContentType != "" && c.Encode != nil && c.Decode != nil }

func (c Codec[T]) encode(key string, value T) ([]byte, error) {
	if !c.isComplete() {
		return nil, errIncompleteCodec
	}
	body, err := c.Encode(value)
	if err != nil {
		refusal := invalid("the value of %q can't be encoded (%v): change it, or use another codec", key, err)
		refusal.cause = err
		return nil, refusal
	}
	return body, nil
}

func (c Codec[T]) decode(key string, data []byte) (T, error) {
	var zero T
	if !c.isComplete() {
		return zero, errIncompleteCodec
	}
	value, err := c.Decode(data)
	if err != nil {
		const advice = "open its bucket with another codec or type, or use Entry.Raw"
		mismatch := newError(ErrDecode, "the value of '%s' can't be decoded (%v): %s", key, err, advice)
		mismatch.cause = err
		return zero, mismatch
	}
	return value, nil
}
