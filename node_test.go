package stele_test

import (
	"reflect"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/stelelog/stele"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// The compiler instantiates the generics that a type can reach in every package that uses the
// type. For those of a Pebble database, that takes over a second.
func TestNodeReachesNoPebbleDatabase(t *testing.T) {
	seen := map[reflect.Type]bool{}
	var walk func(typ reflect.Type, path string)
	walk = func(typ reflect.Type, path string) {
		if seen[typ] {
			return
		}
		seen[typ] = true
		if strings.HasSuffix(typ.PkgPath(), "/pebble/v2") {
			t.Errorf("%s is a %v: keep it behind an interface, as metastore's engineOf does", path, typ)
			return
		}
		switch typ.Kind() {
		case reflect.Struct:
			for f := range typ.Fields() {
				walk(f.Type, path+"."+f.Name)
			}
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map, reflect.Chan:
			walk(typ.Elem(), path)
		}
	}
	walk(reflect.TypeFor[stele.Node](), "Node")
}
