package server

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"github.com/stelelog/stele/internal/textfile"
	"github.com/stelelog/stele/internal/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// readJSON reads a small body strictly; none at all is the zero value.
func readJSON(w http.ResponseWriter, r *http.Request, v any) error {
	body, err := readAll(w, r, 64<<10)
	if err != nil || len(body) == 0 {
		return err
	}
	dec := json.NewDecoder(bytes.NewReader(textfile.Decode(body)))
	dec.DisallowUnknownFields()
	if err := dec.Decode(v); err != nil {
		return badRequest("the body: %v", err)
	}
	if _, err := dec.Token(); err != io.EOF {
		return badRequest("the body: unexpected data after the JSON value")
	}
	return nil
}

// params are the parameters of a request. Names that the request does not have
// are an error, so that a mistyped one does not go unnoticed.
type params struct {
	values url.Values
	err    error
}

func newParams(r *http.Request, known ...string) *params {
	values, err := url.ParseQuery(r.URL.RawQuery)
	p := &params{values: values}
	if err != nil {
		p.fail("malformed query: %v; separate parameters with & and percent-encode their values", err)
	}
	known = append(known, "timeout")
	for name, given := range p.values {
		switch {
		case !slices.Contains(known, name):
			p.fail("unknown parameter %q: there are %q", name, known)
		case len(given) > 1:
			p.fail("parameter %q is given %d times: want it once", name, len(given))
		case given[0] == "" && r.Method != http.MethodGet && name != "key-separator":
			p.fail("parameter %q is empty: give it a value or omit it", name)
		}
	}
	return p
}

func (p *params) fail(format string, args ...any) {
	if p.err == nil {
		p.err = badRequest(format, args...)
	}
}

// number is a parameter from 0 to most; absent if there is none.
func (p *params) number(name string, most, absent int64) int64 {
	s := p.values.Get(name)
	if s == "" {
		return absent
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || n < 0 || n > most {
		p.fail("%s=%q: want 0 to %d", name, s, most)
	}
	return n
}

func (p *params) flag(name string) bool {
	s := p.values.Get(name)
	if s == "" {
		return false
	}
	v, err := strconv.ParseBool(s)
	if err != nil {
		p.fail("%s=%q: want true or false", name, s)
	}
	return v
}

// within is the request's context, with its timeout.
func (p *params) within(r *http.Request) (context.Context, context.CancelFunc) {
	d := defaultTimeout
	if s := p.values.Get("timeout"); s != "" {
		v, err := units.ParseDuration(s)
		if err != nil || v <= 0 || v > api.MaxTimeout {
			p.fail("timeout=%q: want a duration of up to %v", s, api.MaxTimeout)
		}
		d = v
	}
	return context.WithTimeout(r.Context(), d)
}
