package stator

import (
	"encoding/json"
	"testing"
	"time"
)

type wrapped struct{ text string }

func (w wrapped) MarshalJSON() ([]byte, error) { return json.Marshal(w.text) }

func TestJSONKeepsADocumentExactly(t *testing.T) {
	codec := JSON[any]()
	for _, document := range []string{`{"id":9007199254740993}`, `[0.10000000000000000001,1e400]`, "\"<\ufffd>\"", `"\\ud800"`} {
		value, err := codec.Decode([]byte(document))
		if got, _ := codec.Encode(value); err != nil || string(got) != document {
			t.Errorf("%s became %s, %v", document, got, err)
		}
	}
}

func TestJSONRefusesToDecodeWhatItWouldChange(t *testing.T) {
	for document, isValid := range map[string]bool{
		"\"\xff\"": false, `"\ud800"`: false, `"\udc00\ud800"`: false, `1 2`: false, `1]`: false, ``: false, `"\`: false,
		`"\ud83d\uded2"`: true, `"\ufffd"`: true, "1\n": true,
	} {
		if _, err := JSON[any]().Decode([]byte(document)); (err == nil) != isValid {
			t.Errorf("%q: %v", document, err)
		}
	}
}

func TestJSONRefusesToEncodeInvalidText(t *testing.T) {
	type note struct {
		Text    string
		Skipped string `json:"-"`
		private string
	}
	for _, value := range []any{
		"\xff", map[string]int{"\xff": 1}, []*note{nil, {Text: "\xff"}}, json.RawMessage("\"\xff\""), wrapped{"\xff"},
	} {
		if got, err := JSON[any]().Encode(value); err == nil {
			t.Errorf("%#v became %s", value, got)
		}
	}
	for _, value := range []any{note{"\ufffd", "\xff", "\xff"}, json.RawMessage(`"\ufffd"`), `\ufffd`, wrapped{"\ufffd"}} {
		if _, err := JSON[any]().Encode(value); err != nil {
			t.Errorf("%#v: %v", value, err)
		}
	}
}

func TestLossIsNoticed(t *testing.T) {
	type order struct {
		Price float64
		Pair  [2]int
		Note  string `json:",omitempty"`
		At    time.Time
		Lines []struct{ Rate float32 }
		ID    float64 `json:",string"`
		Names map[int]string
		RGB   []uint8
		Code  json.Number
	}
	for document, isLossless := range map[string]bool{
		`{"Price":1.50,"Note":"","At":"2030-01-01T00:00:00.000Z"}`: true,

		`{"Price":15e-1,"Lines":[{"Rate":0.1}]}`: true,
		`{"Price":9007199254740993}`:             false,
		`{"price":9007199254740993}`:             false,
		`{"price":1}`:                            false,
		`{"Price":null}`:                         false,
		`{"ID":"12345678901234567891"}`:          false,
		`{"Names":{"1":"a","01":"b"}}`:           false,
		`{"Pair":[1,2,3]}`:                       false,
		`{"RGB":"AQID","Code":12}`:               true,
		`{"RGB":[1,2,3]}`:                        false,
		`{"Code":"12"}`:                          false,
		`{"Pair":[1]}`:                           false,
		`{"Paid":false}`:                         false,
		`{"Lines":[{"Rate":0.123456789}]}`:       false,
		`{"Lines":[{"Tax":1}]}`:                  false,
	} {
		if err := JSON[order]().checkLossless([]byte(document)); (err == nil) != isLossless {
			t.Errorf("%s: %v", document, err)
		}
	}
}
