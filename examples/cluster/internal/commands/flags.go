package commands

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/examples/cluster/internal/api"
)

// flags are the flags of a command, with the sentence that its -h begins with.
type flags struct {
	*flag.FlagSet
	io console
}

func newFlags(name, about string, out console) *flags {
	f := &flags{flag.NewFlagSet(name, flag.ContinueOnError), out}
	f.SetOutput(io.Discard) // errors are told by run
	f.Usage = func() {
		var list strings.Builder
		f.SetOutput(&list)
		f.PrintDefaults()
		f.SetOutput(io.Discard)
		fmt.Fprintln(out.err, strings.TrimSpace(about))
		if list.Len() > 0 {
			fmt.Fprintf(out.err, "\nFlags of `cluster %s`:\n\n%s", name, &list)
		}
	}
	return f
}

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

// DurationVar replaces the FlagSet's method, to accept days and weeks.
func (f *flags) DurationVar(p *time.Duration, name string, initial time.Duration, usage string) {
	*p = initial
	if !strings.Contains(usage, "`") {
		usage = "`duration`: " + usage
	}
	f.Var(value[time.Duration]{p, api.ParseDuration}, name, usage)
}

// Duration is like DurationVar.
func (f *flags) Duration(name string, initial time.Duration, usage string) *time.Duration {
	p := new(time.Duration)
	f.DurationVar(p, name, initial, usage)
	return p
}

// bytes defines a flag for a size, such as 1GB.
func (f *flags) bytes(name, usage string) *int64 {
	p := new(int64)
	f.Var(value[int64]{p, api.ParseBytes}, name, usage)
	return p
}

// given reports whether a flag is on the command line.
func (f *flags) given(name string) bool {
	found := false
	f.Visit(func(g *flag.Flag) { found = found || g.Name == name })
	return found
}

// parse refuses what is left behind the flags, unless positional says that it is
// wanted.
func (f *flags) parse(args []string, positional bool) error {
	usage := f.Usage
	f.Usage = func() {} // a wrong flag gets one line, not a page
	err := f.Parse(args)
	f.Usage = usage
	switch {
	case errors.Is(err, flag.ErrHelp):
		f.Usage()
		return err
	case err != nil:
		return &usageError{err.Error()}
	case f.NArg() > 0 && !positional:
		hint := ""
		switch {
		case f.Lookup("topic") != nil && !f.given("topic") && !slices.ContainsFunc(f.Args(), isTopicFlag):
			hint = fmt.Sprintf(" (a topic is named by -topic %s)", f.Arg(0))
		case f.Name() == "produce":
			hint = fmt.Sprintf(" (records come from standard input: < %s)", f.Arg(0))
		}
		return &usageError{fmt.Sprintf("unexpected argument %q%s", f.Arg(0), hint)}
	}
	return nil
}

func isTopicFlag(arg string) bool {
	name, _, _ := strings.Cut(arg, "=")
	return name == "-topic" || name == "--topic"
}
