package stator

// Typed values as JSON, and collections that arrive in pages.

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

const (
	typedMediaType = "application/vnd.stator+json"
	escapePrefix   = "base64:"
	// A map's field may be a map, whose fields can't be collections.
	maxFieldDepth = 1
	maxDecimals   = 18
)

var reservedNames = []string{"$min", "$max", "$distinct", "$sketch", "$scores"}

// A Kind is a type of collection.
type Kind string

// The kinds of collections.
const (
	KindSet       Kind = "set"
	KindMap       Kind = "map"
	KindSortedSet Kind = "sorted set"
)

func (k Kind) brackets() (start, end string) {
	switch k {
	case KindSet:
		return "[", "]"
	case KindSortedSet:
		return `{"$scores":{`, "}}"
	}
	return "{", "}"
}

// kindOf returns "" for a document that is no collection.
func kindOf(document []byte) Kind {
	for _, kind := range []Kind{KindSet, KindSortedSet, KindMap} {
		start, end := kind.brackets()
		if bytes.HasPrefix(document, []byte(start)) && bytes.HasSuffix(document[len(start):], []byte(end)) {
			return kind
		}
	}
	return ""
}

func escape(text string) string {
	if utf8.ValidString(text) && !strings.HasPrefix(text, escapePrefix) && !slices.Contains(reservedNames, text) {
		return text
	}
	return escapePrefix + base64.StdEncoding.EncodeToString([]byte(text))
}

func unescape(text string) string {
	if encoded, ok := strings.CutPrefix(text, escapePrefix); ok {
		if data, err := base64.StdEncoding.DecodeString(encoded); err == nil {
			return string(data)
		}
	}
	return text
}

func convertAll(names []string, convert func(string) string) []string {
	converted := make([]string, len(names))
	for i, name := range names {
		converted[i] = convert(name)
	}
	return converted
}

// encodeNumber refuses a number that a counter would cut.
func encodeNumber(text string) (json.Number, error) {
	number := json.Number(text)
	if _, err := json.Marshal(number); err != nil || text == "" {
		return "", invalid("%s is not a finite number: store it as text", text)
	}
	if parseDecimal(number).exponent < -maxDecimals {
		return "", invalid("%s has more than %d decimals, which would be cut: round it, or store it as text", text, maxDecimals)
	}
	return number, nil
}

// encodeField refuses a value that a map has no type for, or would change.
func encodeField(field any, depth int) (any, error) {
	if number, ok := field.(json.Number); ok {
		return encodeNumber(string(number))
	}
	value := reflect.ValueOf(field)
	isMap := value.Kind() == reflect.Map && value.Type().Key().Kind() == reflect.String
	switch {
	case value.Kind() == reflect.String:
		return escape(value.String()), nil
	case value.Kind() == reflect.Bool:
		return value.Bool(), nil
	case value.CanInt():
		return value.Int(), nil
	case value.CanUint():
		return value.Uint(), nil
	case value.CanFloat() && value.Float() == math.Trunc(value.Float()):
		// The shortest text of a float beyond 2^53 is another whole number.
		return encodeNumber(strconv.FormatFloat(value.Float(), 'f', 0, 64))
	case value.CanFloat():
		return encodeNumber(strconv.FormatFloat(value.Float(), 'f', -1, value.Type().Bits()))
	case !isMap && value.Kind() != reflect.Slice:
		return nil, invalid("a field can't hold a %T: convert it to a string, a number, a []string or a map", field)
	case depth >= maxFieldDepth:
		return nil, invalid("a map within a map can't contain sets or maps: store that part as JSON text")
	case !isMap:
		return encodeSetField(value)
	}
	fields := make(map[string]any, value.Len())
	for entry := value.MapRange(); entry.Next(); {
		var err error
		if fields[escape(entry.Key().String())], err = encodeField(entry.Value().Interface(), depth+1); err != nil {
			return nil, err
		}
	}
	return fields, nil
}

func encodeSetField(slice reflect.Value) ([]string, error) {
	members := make([]string, slice.Len())
	for i := range members {
		member := reflect.ValueOf(slice.Index(i).Interface())
		if member.Kind() != reflect.String || member.Type() == reflect.TypeFor[json.Number]() {
			return nil, invalid("a slice in a map is a set of strings: convert its members, or store it as JSON text")
		}
		members[i] = member.String()
		if i > 0 && members[i-1] >= members[i] {
			const advice = "apply slices.Sort and slices.Compact, or store it as JSON text"
			return nil, invalid("a slice in a map is a set, so it would lose its order or its duplicates: %s", advice)
		}
	}
	return convertAll(members, escape), nil
}

// decodeField returns a string, a bool, a json.Number, a []string or a map[string]any.
func decodeField(document []byte) (any, error) {
	var field any
	if err := decodeJSON(document, &field); err != nil {
		return nil, malformed(err)
	}
	return unescapeField(field), nil
}

func unescapeField(field any) any {
	switch field := field.(type) {
	case string:
		return unescape(field)
	case []any:
		members := make([]string, len(field))
		for i, member := range field {
			members[i] = unescape(fmt.Sprint(member))
		}
		slices.Sort(members)
		return members
	case map[string]any:
		fields := make(map[string]any, len(field))
		for name, value := range field {
			fields[unescape(name)] = unescapeField(value)
		}
		return fields
	}
	return field
}

func decodeSet(document []byte) ([]string, error) {
	field, err := decodeField(document)
	members, _ := field.([]string)
	return members, err
}

func decodeMap(document []byte) (map[string]any, error) {
	field, err := decodeField(document)
	fields, _ := field.(map[string]any)
	return fields, err
}

// A score is text in JSON if it is infinite.
type score float64

func (s score) String() string {
	if math.IsInf(float64(s), 0) {
		return strings.ToLower(strings.TrimPrefix(fmt.Sprint(float64(s)), "+"))
	}
	return strconv.FormatFloat(float64(s), 'g', -1, 64)
}

func (s score) MarshalJSON() ([]byte, error) {
	if math.IsInf(float64(s), 0) {
		return json.Marshal(s.String())
	}
	return json.Marshal(float64(s))
}

func (s *score) UnmarshalJSON(document []byte) error {
	number, err := strconv.ParseFloat(strings.Trim(string(document), `"`), 64)
	*s = score(number)
	return err
}

func decodeScores(document []byte) (map[string]float64, error) {
	var parsed struct {
		Scores map[string]score `json:"$scores"`
	}
	if err := json.Unmarshal(document, &parsed); err != nil {
		return nil, malformed(err)
	}
	scores := make(map[string]float64, len(parsed.Scores))
	for member, value := range parsed.Scores {
		scores[unescape(member)] = float64(value)
	}
	return scores, nil
}

// An assembly completes a line that is paged. It joins the pages as text, so that no number is rounded.
type assembly struct {
	line  *line
	parts [][]byte
}

// add reports whether the page is of the line's kind.
func (a *assembly) add(page []byte) bool {
	if kindOf(page) != a.line.Paged {
		return string(page) == "{}"
	}
	start, end := a.line.Paged.brackets()
	if part := page[len(start) : len(page)-len(end)]; len(part) > 0 {
		a.parts = append(a.parts, part)
	}
	return true
}

// siblings returns those of the line, with the members so far.
func (a *assembly) siblings() ([]sibling, error) {
	start, end := a.line.Paged.brackets()
	whole := slices.Concat([]byte(start), bytes.Join(a.parts, []byte(",")), []byte(end))
	if a.line.Paged == KindSet {
		// In the order of a set that is read at once.
		var names []string
		err := json.Unmarshal(whole, &names)
		if err == nil {
			slices.SortFunc(names, func(x, y string) int { return strings.Compare(unescape(x), unescape(y)) })
			whole, err = encodeJSON(names)
		}
		if err != nil {
			return nil, malformed(err)
		}
	}
	siblings := slices.Clone(a.line.Values)
	for i := range siblings {
		if siblings[i].Value == nil {
			siblings[i].Value = whole
		}
	}
	return siblings, nil
}
