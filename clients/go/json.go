package stator

// JSON that keeps a value exactly or refuses it. encoding/json alone rounds large numbers, replaces invalid text and
// drops unknown fields, all silently.

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// maxJSONDepth is the deepest nesting that encoding/json decodes.
const maxJSONDepth = 10_000

func encodeJSON(value any) ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return nil, err
	}
	document := bytes.TrimSuffix(buffer.Bytes(), []byte("\n"))
	// The replacement character may also be part of the value, so only the value itself can tell.
	isSuspect := bytes.Contains(document, []byte(`\ufffd`)) || bytes.ContainsRune(document, '\ufffd')
	if !utf8.Valid(document) || isSuspect && hasInvalidText(reflect.ValueOf(value), 0) {
		return nil, errNotUTF8
	}
	return document, nil
}

// hasInvalidText searches the strings that encoding/json encodes.
func hasInvalidText(value reflect.Value, depth int) bool {
	kind := value.Kind()
	if kind == reflect.Pointer || kind == reflect.Interface {
		return !value.IsNil() && depth < maxJSONDepth && hasInvalidText(value.Elem(), depth+1)
	}
	if value.CanInterface() {
		receiver := value
		if value.CanAddr() {
			receiver = value.Addr()
		}
		switch custom := receiver.Interface().(type) {
		case json.RawMessage, *json.RawMessage:
			return false
		case json.Marshaler:
			// It may have used encoding/json, which escapes the replacement character only in place of invalid bytes.
			document, _ := custom.MarshalJSON()
			return hasEscape(document, func(r rune) bool { return r == utf8.RuneError })
		case encoding.TextMarshaler:
			text, _ := custom.MarshalText()
			return !utf8.Valid(text)
		}
	}
	switch kind {
	case reflect.String:
		return !utf8.ValidString(value.String())
	case reflect.Slice, reflect.Array:
		for i := range value.Len() {
			if hasInvalidText(value.Index(i), depth+1) {
				return true
			}
		}
	case reflect.Map:
		for entry := value.MapRange(); entry.Next(); {
			if hasInvalidText(entry.Key(), depth+1) || hasInvalidText(entry.Value(), depth+1) {
				return true
			}
		}
	case reflect.Struct:
		for i := range value.NumField() {
			field := value.Type().Field(i)
			isEncoded := (field.IsExported() || field.Anonymous) && field.Tag.Get("json") != "-"
			if isEncoded && hasInvalidText(value.Field(i), depth+1) {
				return true
			}
		}
	}
	return false
}

// hasEscape reports whether a \u escape matches. A surrogate pair counts as the character that it stands for.
func hasEscape(document []byte, matches func(rune) bool) bool {
	for {
		start := bytes.IndexByte(document, '\\')
		if start < 0 || start+1 == len(document) {
			return false
		}
		r, ok := parseEscape(document[start:])
		if !ok {
			document = document[start+2:]
			continue
		}
		document = document[start+6:]
		if low, ok := parseEscape(document); ok && utf16.DecodeRune(r, low) != utf8.RuneError {
			r, document = utf16.DecodeRune(r, low), document[6:]
		}
		if matches(r) {
			return true
		}
	}
}

func parseEscape(text []byte) (rune, bool) {
	if len(text) < 6 || text[0] != '\\' || text[1] != 'u' {
		return 0, false
	}
	unit, err := strconv.ParseUint(string(text[2:6]), 16, 16)
	return rune(unit), err == nil
}

func decodeJSON(document []byte, value any) error {
	if !utf8.Valid(document) {
		return errNotUTF8
	}
	if _, isRaw := value.(*json.RawMessage); !isRaw && hasEscape(document, utf16.IsSurrogate) {
		return errors.New("it has half of a surrogate pair, which a Go string can't hold")
	}
	decoder := json.NewDecoder(bytes.NewReader(document))
	decoder.UseNumber()
	if err := decoder.Decode(value); err != nil {
		return err
	}
	if _, err := decoder.Token(); err != io.EOF {
		return errors.New("it has more than one JSON document")
	}
	return nil
}

// checkLosslessJSON fails if the type that value points to lacks a field, a digit or an element of the document.
func checkLosslessJSON(document []byte, value any) error {
	if _, isRaw := value.(*json.RawMessage); isRaw {
		return nil
	}
	decoder := json.NewDecoder(bytes.NewReader(document))
	decoder.UseNumber()
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(value); err != nil {
		return err
	}
	encoded, err := encodeJSON(value)
	var before, after any
	if err == nil {
		err = errors.Join(decodeJSON(document, &before), decodeJSON(encoded, &after))
	}
	if err != nil {
		return err
	}
	return findLoss(before, after)
}

// findLoss lets a type format text, such as a time, in its own way, and omit empty fields.
func findLoss(before, after any) error {
	if reflect.TypeOf(before) != reflect.TypeOf(after) {
		from, _ := encodeJSON(before) // Both were decoded from JSON.
		to, _ := encodeJSON(after)
		return fmt.Errorf("%.40s would become %.40s", from, to)
	}
	switch before := before.(type) {
	case string:
		// Such as an id in a field with the option ",string".
		if after := after.(string); isNumber(before) && isNumber(after) {
			return findLoss(json.Number(before), json.Number(after))
		}
	case json.Number:
		if after := after.(json.Number); parseDecimal(before) != parseDecimal(after) {
			return fmt.Errorf("%s would become %s", before, after)
		}
	case []any:
		after := after.([]any)
		if len(after) != len(before) {
			return fmt.Errorf("a list of %d would become one of %d", len(before), len(after))
		}
		for i := range before {
			if err := findLoss(before[i], after[i]); err != nil {
				return err
			}
		}
	case map[string]any:
		after := after.(map[string]any)
		for name, field := range before {
			kept, ok := after[name]
			if !ok && isEmptyJSON(field) {
				continue
			}
			if !ok {
				return fmt.Errorf("the field %q would be dropped or renamed", name)
			}
			if err := findLoss(field, kept); err != nil {
				return err
			}
		}
	}
	return nil
}

func isNumber(text string) bool {
	_, err := json.Marshal(json.Number(text))
	return err == nil && text != ""
}

func isEmptyJSON(value any) bool {
	switch value := value.(type) {
	case json.Number:
		return parseDecimal(value) == decimal{}
	case []any:
		return len(value) == 0
	case map[string]any:
		return len(value) == 0
	}
	return value == nil || value == "" || value == false
}

// A decimal is digits × 10^exponent. Equal numbers have equal decimals.
type decimal struct {
	digits   string
	exponent int64
}

func parseDecimal(number json.Number) decimal {
	mantissa, power, _ := strings.Cut(strings.ToLower(string(number)), "e")
	exponent, _ := strconv.ParseInt(power, 10, 32) // 0 if absent, and the nearest if out of range.
	unsigned, isNegative := strings.CutPrefix(mantissa, "-")
	whole, fraction, _ := strings.Cut(unsigned, ".")
	padded := strings.TrimLeft(whole+fraction, "0")
	digits := strings.TrimRight(padded, "0")
	if digits == "" {
		return decimal{}
	}
	exponent += int64(len(padded) - len(digits) - len(fraction))
	if isNegative {
		digits = "-" + digits
	}
	return decimal{digits, exponent}
}
