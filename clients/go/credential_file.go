package stator

// Files with passwords, tokens and certificates are read as the command line does: a file is UTF-8, or UTF-16 with a
// byte-order mark, and its lines end with LF, CRLF or CR.

import (
	"bytes"
	"encoding/binary"
	"io"
	"os"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

const maxFileBytes = 16 << 20

// readFirstLine returns the first line that is not blank. It keeps spaces, since a password may begin or end with one.
func readFirstLine(path string) (string, error) {
	lines, isText, err := readLines(path)
	if err != nil {
		return "", err
	}
	if !isText {
		return "", invalid("%s is not UTF-8 text: save it as UTF-8", path)
	}
	for _, line := range lines {
		if strings.TrimSpace(line) != "" {
			return line, nil
		}
	}
	return "", invalid("%s is empty", path)
}

// readPEM accepts comments in any encoding between the sections.
func readPEM(path string) ([]byte, error) {
	lines, _, err := readLines(path)
	var pem []byte
	for _, line := range lines {
		pem = append(append(pem, strings.TrimSpace(line)...), '\n')
	}
	return pem, err
}

func readLines(path string) (lines []string, isText bool, err error) {
	var content []byte
	file, err := os.Open(path)
	if err == nil {
		defer file.Close()
		content, err = io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	}
	if err != nil {
		unreadable := invalid("%s can't be read: %v", path, err)
		unreadable.cause = err
		return nil, false, unreadable
	}
	if len(content) > maxFileBytes {
		return nil, false, invalid("%s has more than %d MiB: check the path", path, maxFileBytes>>20)
	}
	text, isText := decodeText(content)
	for _, line := range strings.FieldsFunc(text, func(r rune) bool { return r == '\r' || r == '\n' }) {
		// A mark can begin any line: `cat a.pem b.pem` keeps that of the second file.
		lines = append(lines, strings.TrimLeft(line, "\ufeff"))
	}
	return lines, isText, nil
}

func decodeText(content []byte) (text string, isValid bool) {
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(content, []byte{0xff, 0xfe}):
		order = binary.LittleEndian
	case bytes.HasPrefix(content, []byte{0xfe, 0xff}):
		order = binary.BigEndian
	default:
		return string(content), utf8.Valid(content)
	}
	units := make([]uint16, len(content)/2)
	for i := range units {
		units[i] = order.Uint16(content[2*i:])
	}
	runes := utf16.Decode(units)
	return string(runes), len(content)%2 == 0 && slices.Equal(utf16.Encode(runes), units)
}
