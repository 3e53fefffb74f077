package server

import (
	"cmp"
	"fmt"
	"io"
	"reflect"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

// table prints a header, whose columns are separated by spaces, and a row for each item.
func table[T any](out io.Writer, header string, items []T, row func(T) []any) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.ReplaceAll(header, " ", "\t"))
	for _, item := range items {
		var cells []string
		for _, cell := range row(item) {
			cells = append(cells, api.Printable(fmt.Sprint(cell)))
		}
		fmt.Fprintln(w, strings.Join(cells, "\t"))
	}
	_ = w.Flush() // the caller checks its writer
}

// printPage returns a formatter that prints a page as a table.
func printPage[In, T any](header string, row func(T) []any) func(io.Writer, In, api.Page[T]) {
	return func(w io.Writer, _ In, page api.Page[T]) {
		table(w, header, page.Items, row)
		if page.Cursor != "" {
			fmt.Fprintf(w, "there may be more: repeat with -cursor %s\n", page.Cursor)
		}
	}
}

// printFields prints a struct's fields, one on each line, named like their flags.
func printFields[In, Out any](out io.Writer, _ In, v Out) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, f := range reflect.VisibleFields(reflect.TypeOf(v)) {
		name, option, _ := strings.Cut(f.Tag.Get("json"), ",")
		if value := reflect.ValueOf(v).FieldByIndex(f.Index); name != "" && (option != "omitempty" || !value.IsZero()) {
			text := fmt.Sprint(value)
			fmt.Fprintf(w, "%s\t%s\n", strings.ReplaceAll(name, "_", "-"), cmp.Or(api.Printable(text), "-"))
		}
	}
	_ = w.Flush() // the caller checks its writer
}

func printDone[In any](w io.Writer, _ In, a api.OrderAnswer) { fmt.Fprintln(w, a.Done) }

// done is the result of an operation that describes what it did.
func done(err error, format string, args ...any) (api.OrderAnswer, error) {
	return api.OrderAnswer{Done: fmt.Sprintf(format, args...)}, err
}

// when formats an optional time.
func when(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.UTC().Format(time.RFC3339)
}
