// Package redact describes a configuration without its secrets, for fmt and for logs.
package redact

import (
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
)

// Mask stands in for a secret.
const Mask = "(redacted)"

// ErrJSON is the result of encoding a type that holds secrets. A JSON log encodes a nested value without calling its
// LogValue. Mask is no way out there, because a program that saves the value would later load Mask as its secret.
var ErrJSON = errors.New("it holds secrets; to save them on purpose, convert it to a type of your own")

// A Description lists the fields of a struct that are set, as text.
type Description []slog.Attr

// Describe describes the exported fields of a struct, with Mask for those named in secret. It gives
// only the type of a pointer, interface or function, because such a value may lead to a secret, as a
// *tls.Config leads to private keys.
func Describe[Struct any](config Struct, secret ...string) Description {
	return describe(reflect.ValueOf(config), secret)
}

func describe(config reflect.Value, secret []string) (d Description) {
	for field, value := range config.Fields() {
		switch {
		case !field.IsExported() || value.IsZero():
		case slices.Contains(secret, field.Name):
			d = append(d, slog.String(field.Name, Mask))
		default:
			d = append(d, slog.String(field.Name, text(value)))
		}
	}
	return d
}

func text(value reflect.Value) string {
	switch value.Kind() {
	case reflect.Func:
		return "(func)"
	case reflect.Pointer, reflect.Interface:
		return fmt.Sprintf("(%T)", value.Interface())
	case reflect.Struct:
		return describe(value, nil).String()
	}
	return fmt.Sprintf("%+v", value.Interface())
}

// String returns the fields in the form of the verb %+v.
func (d Description) String() string {
	fields := make([]string, len(d))
	for i, field := range d {
		fields[i] = field.Key + ":" + field.Value.String()
	}
	return "{" + strings.Join(fields, " ") + "}"
}

// LogValue returns the fields as a group.
func (d Description) LogValue() slog.Value { return slog.GroupValue(d...) }
