package stator

// The content type and metadata of stored values, which an update keeps.

import (
	"net/http"
	"strings"
)

const metaPrefix = "stator-meta-"

// metaOf returns the metadata in a response's headers, by name without the prefix.
func metaOf(header http.Header) map[string]string {
	var meta map[string]string
	for name, values := range header {
		if len(name) > len(metaPrefix) && strings.EqualFold(name[:len(metaPrefix)], metaPrefix) {
			if meta == nil {
				meta = map[string]string{}
			}
			meta[strings.ToLower(name[len(metaPrefix):])] = values[0]
		}
	}
	return meta
}

// collection returns the type of the map, set or sorted set among the siblings, or "".
func (e Entry[T]) collection() Kind {
	for _, s := range e.siblings {
		kind := Kind(s.Meta["type"])
		if s.ContentType == typedMediaType && (kind == KindMap || kind == KindSet || kind == KindSortedSet) {
			return kind
		}
	}
	return ""
}

// inheritedHeaders are those of a put that replaces the entry's values. Where siblings differ, the newest counts.
func (e Entry[T]) inheritedHeaders() (headers, error) {
	inherited := headers{}
	for _, s := range e.siblings {
		// The metadata of a typed value only names its type.
		if s.ContentType == typedMediaType {
			continue
		}
		inherited["content-type"] = e.codec.ContentType
		if stillApplies(s.ContentType, e.codec.ContentType) {
			inherited["content-type"] = s.ContentType
		}
		for name, text := range s.Meta {
			inherited[metaPrefix+name] = text
		}
	}
	for _, text := range inherited {
		// Siblings arrive as JSON, which replaces the bytes that aren't UTF-8.
		if len(e.siblings) > 1 && strings.Contains(text, "\ufffd") {
			const advice = "replace its siblings with Put"
			return nil, newError(ErrRefused, "an update would change metadata of %q that isn't UTF-8: %s", e.Key, advice)
		}
	}
	return inherited, nil
}

// stillApplies reports whether a stored content type also describes the new value. The built-in codecs write the format
// that they have read, but text always as UTF-8.
func stillApplies(storedType, codecType string) bool {
	storedType = strings.ToLower(storedType)
	isUTF8 := !strings.Contains(storedType, "charset=") || strings.Contains(storedType, "utf-8")
	return codecType == bytesMediaType || (codecType == jsonMediaType || codecType == textMediaType) && isUTF8
}
