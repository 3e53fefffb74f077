package server

import (
	"cmp"
	"encoding"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/text/textfile"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A Param is a parameter in the path or query of an operation. It is a field of the operation's
// input with these tags:
//
//	param   its name, and any of ",required", ",empty" (may be empty) and ",private" (not logged)
//	help    its description; a word in angle brackets names the value of its flag
//	flag    its name on the command line, if that differs
//	max     the limit of an integer
//
// The field is a string, bool, integer, float64, time.Duration, Bytes or encoding.TextUnmarshaler,
// or a pointer to one, which stays nil if the parameter is absent.
type Param struct {
	Name, Flag, Help string
	InPath, Required bool
	Type             reflect.Type // never a pointer
	Max              uint64       // of an integer

	empty, private bool
	index          []int
}

// Bytes is a size, such as 10GB.
type Bytes int64

func paramsOf(in reflect.Type, route string) (all []Param) {
	for _, f := range reflect.VisibleFields(in) {
		name, options, _ := strings.Cut(f.Tag.Get("param"), ",")
		if name == "" {
			continue
		}

		p := Param{
			Name:    name,
			Flag:    cmp.Or(f.Tag.Get("flag"), name),
			Help:    f.Tag.Get("help"),
			InPath:  strings.Contains(route, "{"+name+"}"),
			Type:    f.Type,
			Max:     math.MaxInt64,
			empty:   strings.Contains(options, "empty"),
			private: strings.Contains(options, "private"),
			index:   f.Index,
		}
		p.Help = strings.NewReplacer("<", "`", ">", "`").Replace(p.Help) // a tag cannot hold a backquote
		p.Required = p.InPath || strings.Contains(options, "required")

		if f.Type.Kind() == reflect.Pointer {
			p.Type = f.Type.Elem()
		}
		if limit, err := strconv.ParseUint(f.Tag.Get("max"), 10, 64); err == nil {
			p.Max = limit
		} else if p.Type.Kind() == reflect.Uint32 {
			p.Max = math.MaxUint32
		}

		all = append(all, p)
	}
	return all
}

// Parse returns a pointer to the operation's input, and the request's timeout. Names that the
// operation does not have are an error, so that a mistyped one does not go unnoticed.
func (o *Op) Parse(values url.Values) (_ any, timeout time.Duration, _ error) {
	if err := o.checkNames(values); err != nil {
		return nil, 0, err
	}

	in := reflect.New(o.in)
	for _, p := range o.Params {
		switch text := values.Get(p.Name); {
		case text != "", p.empty && values.Has(p.Name):
			if err := p.set(in.Elem().FieldByIndex(p.index), text); err != nil {
				return nil, 0, badRequest("%v", err)
			}
		case p.Required:
			return nil, 0, badRequest("%s is missing", p.Name)
		}
	}

	text := cmp.Or(values.Get("timeout"), defaultTimeout.String())
	timeout, err := units.ParseDuration(text)
	if err != nil || timeout <= 0 || timeout > api.MaxTimeout {
		return nil, 0, badRequest("timeout=%q: want a duration of up to %v", text, api.MaxTimeout)
	}
	return in.Interface(), timeout, nil
}

// checkNames rejects parameters that are unknown, repeated, or empty where that is not allowed.
func (o *Op) checkNames(values url.Values) error {
	for _, name := range slices.Sorted(maps.Keys(values)) {
		i := slices.IndexFunc(o.Params, func(p Param) bool { return p.Name == name })
		switch given := values[name]; {
		case i < 0 && name != "timeout":
			var known []string
			for _, p := range o.Params {
				if !p.InPath {
					known = append(known, p.Name)
				}
			}
			return badRequest("unknown parameter %q: there are %q", name, append(known, "timeout"))
		case len(given) > 1:
			return badRequest("parameter %q is given %d times: want it once", name, len(given))
		case given[0] == "" && o.Method() != http.MethodGet && (i < 0 || !o.Params[i].empty):
			return badRequest("parameter %q is empty: give it a value or omit it", name)
		}
	}
	return nil
}

func (p *Param) set(field reflect.Value, text string) (err error) {
	if field.Kind() == reflect.Pointer {
		field.Set(reflect.New(p.Type))
		field = field.Elem()
	}

	want := func(what string) error { return fmt.Errorf("%s=%q: want %s", p.Name, text, what) }
	switch v := field.Addr().Interface().(type) {
	case encoding.TextUnmarshaler:
		return v.UnmarshalText([]byte(text))
	case *string:
		*v = text
	case *bool:
		if *v, err = strconv.ParseBool(text); err != nil {
			return want("true or false")
		}
	case *float64:
		if *v, err = strconv.ParseFloat(text, 64); err != nil || !(*v >= 0) { // which NaN is not
			return want("a number such as 100 or 0.5")
		}
	case *time.Duration:
		if *v, err = units.ParseDuration(text); err != nil || *v < 0 {
			return want("a duration such as 168h")
		}
	case *Bytes:
		n, err := units.ParseBytes(text)
		*v = Bytes(n)
		if err != nil || n < 0 || uint64(n) > p.Max {
			return want(fmt.Sprintf("a size such as 10MB, of up to %d bytes", p.Max))
		}
	default:
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil || n < 0 || uint64(n) > p.Max {
			return want(fmt.Sprint("0 to ", p.Max))
		}
		field.Set(reflect.ValueOf(n).Convert(p.Type))
	}
	return nil
}

// or returns what p points to, or absent if it is nil.
func or[T any](p *T, absent T) T { return *cmp.Or(p, &absent) }

// A position is start, end, an offset or a time. The zero value is start.
type position struct{ stele.Start }

func (p *position) UnmarshalText(text []byte) (err error) {
	p.Start, err = api.ParseFrom(string(text))
	return err
}

// A list is a comma-separated list of names.
type list []string

func (l *list) UnmarshalText(text []byte) error {
	*l = strings.FieldsFunc(string(text), func(r rune) bool { return r == ',' })
	return nil
}

// readJSON reads a small body strictly; none at all is the zero value.
func readJSON(w http.ResponseWriter, r *http.Request, v any) error {
	body, err := readAll(w, r, maxSmallJSON)
	if err != nil || len(body) == 0 {
		return err
	}
	return decodeJSON(textfile.Decode(body), v)
}

// decodeJSON is api.Decode for a body.
func decodeJSON(text []byte, v any) error {
	if err := api.Decode(text, v); err != nil {
		return badRequest("the body: %v", err)
	}
	return nil
}
