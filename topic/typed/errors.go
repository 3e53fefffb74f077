package typed

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/raftlog"
)

// A DecodeError reports that Unmarshal rejected the value of a record or a key. The outcome is
// Refused. Its text, which reaches logs and dead letters, quotes neither the value nor the key.
type DecodeError struct {
	// Topic is the name of the record's topic, or of the store's.
	Topic string
	// Err is the error of Unmarshal. Its text may quote the value, so it is not part of this one's.
	Err error

	what   string // "a record" or "an entry"
	goType string
}

func (e *DecodeError) Error() string {
	return fmt.Sprintf("typed: decode %s of topic %q as %s: %s", e.what, e.Topic, e.goType, describe(e.Err))
}

// Unwrap returns e.Err.
func (e *DecodeError) Unwrap() error { return e.Err }

func decodeError[T any](what, topic string, err error) error {
	return raftlog.Refused(&DecodeError{Topic: topic, Err: err, what: what, goType: typeName[T]()})
}

func encodeError[T any](topic string, err error) error {
	return raftlog.Refused(fmt.Errorf("typed: encode a %s for topic %q: %w", typeName[T](), topic, unquoted{err}))
}

// unquoted gives an error of Marshal a text without the value.
type unquoted struct{ err error }

func (e unquoted) Error() string { return describe(e.err) }
func (e unquoted) Unwrap() error { return e.err }

// describe returns what can be said of an error of Marshal or Unmarshal without quoting the value.
// Even package json quotes numbers, times and the character at which it stopped.
func describe(err error) string {
	if e, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Sprintf("invalid JSON at byte %d", e.Offset)
	}
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return fmt.Sprintf("the JSON at byte %d does not fit type %v", e.Offset, e.Type)
	}
	if e, ok := errors.AsType[*json.UnsupportedTypeError](err); ok {
		return e.Error()
	}
	if _, ok := errors.AsType[*json.UnsupportedValueError](err); ok {
		return "JSON cannot hold NaN, an infinity or a cycle"
	}
	return fmt.Sprintf("an error of type %T, whose text is left out because it may quote the value", err)
}

func typeName[T any]() string { return reflect.TypeFor[T]().String() }

func nilFunc(field string) error {
	return &stele.InvalidError{Field: field, Value: "nil", Allowed: "a function"}
}
