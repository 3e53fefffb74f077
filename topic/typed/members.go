package typed

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
)

// During a rolling deploy, an old build reads values that a new one has written. Package json drops the members that
// match no field, so writing the value back would erase them. A transaction therefore carries them over.

// isPlainStruct reports whether package json matches the members of an object with the fields of T.
func isPlainStruct[T any]() bool {
	t := reflect.TypeFor[T]()
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	methods := reflect.PointerTo(t)
	hasOwn := methods.Implements(reflect.TypeFor[json.Marshaler]()) || methods.Implements(reflect.TypeFor[json.Unmarshaler]())
	return t.Kind() == reflect.Struct && !hasOwn
}

// keepUnknownMembers returns value with the top-level members of old that match no field of T.
func (s Store[T]) keepUnknownMembers(old, value []byte) []byte {
	if decodeStrictly[T](old) == nil {
		return value // the usual case: no newer build has written it
	}

	var unknown, written map[string]json.RawMessage
	if json.Unmarshal(old, &unknown) != nil || json.Unmarshal(value, &written) != nil || written == nil {
		return value // only objects have members
	}
	maps.DeleteFunc(unknown, func(name string, _ json.RawMessage) bool { return written[name] != nil || matchesField[T](name) })
	if len(unknown) == 0 {
		return value
	}

	merged, _ := json.Marshal(unknown) // its members have just been decoded
	if len(written) > 0 {
		merged = slices.Concat(bytes.TrimSuffix(bytes.TrimSpace(value), []byte("}")), []byte(","), merged[1:])
	}

	// A replaced Unmarshal may read further members, such as a field's former name, which must not undo the write.
	var before, after T
	if s.Unmarshal(value, &before) != nil || s.Unmarshal(merged, &after) != nil || !reflect.DeepEqual(before, after) {
		return value
	}
	return merged
}

// matchesField reports whether package json decodes a member into a field of T. Asking it covers its rules for case,
// tags and embedded structs.
func matchesField[T any](name string) bool {
	probe, _ := json.Marshal(map[string]json.RawMessage{name: nil}) // it cannot fail, and has the value null

	// A field whose type refuses null makes both decoders fail.
	return decodeStrictly[T](probe) == nil || json.Unmarshal(probe, new(T)) != nil
}

// decodeStrictly fails if data has a member, at any depth, that matches no field.
func decodeStrictly[T any](data []byte) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	return d.Decode(new(T))
}
