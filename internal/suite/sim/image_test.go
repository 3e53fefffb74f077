//go:build integration

package sim

import (
	"reflect"
	"unsafe"

	pb "go.etcd.io/raft/v3/raftpb"
)

// The search must compare replicas and return to earlier states, and raft offers
// neither. A deep copy would not do either, because raft holds closures over itself.
// So the search hashes, saves and restores the memory that a replica can reach.

var stateFields = map[reflect.Type][]int{}

func isProtobuf(t reflect.Type) bool { return t.PkgPath() == reflect.TypeFor[pb.Message]().PkgPath() }

// fieldsOf returns the fields of a struct type that hold state. That excludes the
// private caches of protobuf messages.
func fieldsOf(t reflect.Type) []int {
	fields, ok := stateFields[t]
	if !ok {
		for i := range t.NumField() {
			if t.Field(i).IsExported() || !isProtobuf(t) {
				fields = append(fields, i)
			}
		}
		stateFields[t] = fields
	}
	return fields
}

// fingerprint hashes everything that v can reach, which must have no cycles.
func fingerprint(h uint64, v reflect.Value) uint64 {
	switch v.Kind() {
	case reflect.Bool:
		return mix(h, boolBit(v.Bool()))
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return mix(h, uint64(v.Int()))
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return mix(h, v.Uint())
	case reflect.Pointer, reflect.Interface:
		if v.IsNil() {
			return mix(h, 0)
		}
		return fingerprint(mix(h, 1), v.Elem())
	case reflect.String, reflect.Slice, reflect.Array:
		for i := range v.Len() {
			h = fingerprint(h, v.Index(i))
		}
		return mix(h, uint64(v.Len()))
	case reflect.Map:
		var sum uint64
		for it := v.MapRange(); it.Next(); {
			sum += fingerprint(fingerprint(1, it.Key()), it.Value())
		}
		return mix(h, sum)
	case reflect.Struct:
		for _, i := range fieldsOf(v.Type()) {
			h = fingerprint(h, v.Field(i))
		}
		return h
	case reflect.Func:
		return h // raft's step and tick functions follow from its role
	}
	panic("sim: cannot hash a " + v.Type().String())
}

// image is a saved state: each function writes one object back.
type image []func()

func (im image) restore() {
	for _, write := range im {
		write()
	}
}

// save adds everything that v can reach. Protobuf messages and byte slices do not
// change once a replica holds them.
func (im *image) save(v reflect.Value) {
	switch v.Kind() {
	case reflect.Interface:
		if !v.IsNil() {
			im.save(v.Elem())
		}
	case reflect.Pointer:
		if t := v.Type().Elem(); !v.IsNil() && !isProtobuf(t) {
			at, old := v.Elem(), reflect.New(t).Elem()
			old.Set(at)
			*im = append(*im, func() { at.Set(old) })
			im.save(at)
		}
	case reflect.Slice:
		if n := v.Len(); n > 0 && v.Type().Elem().Kind() != reflect.Uint8 {
			at, old := v.Slice(0, n), reflect.MakeSlice(v.Type(), n, n)
			reflect.Copy(old, at)
			*im = append(*im, func() { reflect.Copy(at, old) })
			for i := 0; i < n && v.Type().Elem().Kind() >= reflect.Interface; i++ {
				im.save(at.Index(i))
			}
		}
	case reflect.Map:
		if !v.IsNil() {
			im.saveMap(reflect.ValueOf(v.Interface()))
		}
	case reflect.Struct:
		for i := 0; v.CanAddr() && i < v.NumField(); i++ {
			if f := v.Field(i); f.Kind() >= reflect.Interface && !f.IsZero() {
				im.save(reflect.NewAt(f.Type(), unsafe.Pointer(f.UnsafeAddr())).Elem())
			}
		}
	}
}

func (im *image) saveMap(m reflect.Value) {
	var keys, values []reflect.Value
	for it := m.MapRange(); it.Next(); {
		keys, values = append(keys, it.Key()), append(values, it.Value())
		im.save(it.Value())
	}
	*im = append(*im, func() {
		m.Clear()
		for i, key := range keys {
			m.SetMapIndex(key, values[i])
		}
	})
}
