package commands

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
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
		if f.Lookup("topic") != nil {
			hint = fmt.Sprintf(" (a topic is named by -topic %s)", f.Arg(0))
		}
		return &usageError{fmt.Sprintf("unexpected argument %q%s", f.Arg(0), hint)}
	}
	return nil
}
