package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Decode decodes one JSON value strictly. It refuses unknown fields, and what checkText refuses.
func Decode(text []byte, v any) error {
	if err := checkText(text); err != nil {
		return err
	}
	return decodeChecked(text, v)
}

// decodeChecked is Decode for a text that has passed checkText.
func decodeChecked(text []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return err
	}
	if _, err := d.Token(); err != io.EOF {
		return errors.New("unexpected data after the JSON value")
	}
	return nil
}

// checkText refuses JSON with text that package json would silently replace with U+FFFD: bytes that are not UTF-8, or
// the escape of half a surrogate pair, which is how Python and JavaScript encode such bytes.
func checkText(text []byte) error {
	if !utf8.Valid(text) {
		return errors.New("it is not UTF-8")
	}

	const width = len(`\uD83D`)
	for i := bytes.IndexByte(text, '\\'); i >= 0; i = bytes.IndexByte(text, '\\') {
		text = text[i:]
		switch first := escapedRune(text); {
		case !utf16.IsSurrogate(first):
			text = text[min(2, len(text)):] // the second byte may be a backslash too
		case utf16.DecodeRune(first, escapedRune(text[width:])) == unicode.ReplacementChar:
			return fmt.Errorf("%s is half of a surrogate pair, which UTF-8 cannot hold", text[:width])
		default:
			text = text[2*width:]
		}
	}
	return nil
}

// escapedRune returns the code of the \u escape with which text begins, or 0.
func escapedRune(text []byte) rune {
	if len(text) < len(`\uD83D`) || !bytes.HasPrefix(text, []byte(`\u`)) {
		return 0
	}
	code, _ := strconv.ParseUint(string(text[2:6]), 16, 16) // the decoder reports a malformed escape
	return rune(code)
}
