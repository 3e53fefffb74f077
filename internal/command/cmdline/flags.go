package cmdline

import (
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/text/units"
)

// A value is a flag with its own parser.
type value[T any] struct {
	p     *T
	parse func(string) (T, error)
}

func (v value[T]) Set(s string) (err error) {
	*v.p, err = v.parse(s)
	return err
}

func (v value[T]) String() string {
	if v.p == nil { // package flag asks a zero value, to omit that default
		return fmt.Sprint(*new(T))
	}
	return fmt.Sprint(*v.p)
}

// DurationVar is like the FlagSet's method, but also accepts days and weeks.
func DurationVar(f *flag.FlagSet, p *time.Duration, name string, initial time.Duration, usage string) {
	*p = initial
	if !strings.Contains(usage, "`") {
		usage = "`duration`: " + usage
	}
	f.Var(value[time.Duration]{p, units.ParseDuration}, name, usage)
}

// BytesVar defines a flag for a size, such as 1GB.
func BytesVar(f *flag.FlagSet, p *int64, name, usage string) {
	f.Var(value[int64]{p, units.ParseBytes}, name, usage)
}

// Given reports whether a flag was set.
func Given(f *flag.FlagSet, name string) bool {
	found := false
	f.Visit(func(g *flag.Flag) { found = found || g.Name == name })
	return found
}

// HTTPAddr parses host:port[/prefix], also as a URL. It returns that address and the scheme, if any.
func HTTPAddr(s string) (addr, scheme string, err error) {
	scheme, addr, isURL := strings.Cut(s, "://")
	scheme = strings.ToLower(scheme)
	if !isURL {
		scheme = ""
		addr = s
	}
	addr = strings.TrimSuffix(addr, "/")
	page := strings.HasSuffix(addr, "/ui") || strings.HasSuffix(addr, "/console")
	if addr == "" || addr[0] == '/' || page || strings.ContainsAny(addr, "?#@ ") || (isURL && scheme != "http" && scheme != "https") {
		return "", "", Usagef("-http: want host:port[/prefix], or an http:// or https:// URL without a user or a path to a page")
	}
	return addr, scheme, nil
}

// Split returns the items of a comma-separated list, without empty ones.
func Split(s string) []string {
	var items []string
	for item := range strings.SplitSeq(s, ",") {
		if item = strings.TrimSpace(item); item != "" {
			items = append(items, item)
		}
	}
	return items
}
