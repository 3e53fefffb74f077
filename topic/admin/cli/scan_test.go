//go:build integration

package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// fillPages appends records to partition 0 of "t". Each word ends a page of scan.
func (o operator) fillPages(words string) {
	for word := range strings.FieldsSeq(words) {
		o.fill(0, word+strings.Repeat("\t", 1<<20))
	}
}

func (o operator) trim(before int) {
	o.out(fmt.Sprint("trim -topic t -partition 0 -before ", before))
}

// scan runs the command, and calls meanwhile after the first page.
func (o operator) scan(cursor string, meanwhile func()) (code int, words, errs string) {
	var e strings.Builder
	out := &slowOutput{meanwhile: meanwhile}
	code = run(o.Context(), []string{"scan", "-topic", "t", "-cursor", cursor, "-http", o.url}, testConsole(nil, out, &e))
	return code, strings.Join(strings.Fields(out.text.String()), " "), e.String()
}

func TestScanPrintsWhatRemainsAfterItIsOvertaken(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	const cursor = `v1\.\S+\n`
	const failure = `^cluster scan: t/0: records were removed before they could be read: offsets %s\n` + cursor +
		`cluster scan: 1 partition could not be read completely\n$`

	o := newOperator(t)
	for _, c := range []struct {
		name          string
		before, after int // the partition's start when the scan begins, and after its first page
		want, errs    string
		code          int
	}{
		{"no trim", 1, 1, "b c d e f", "^" + cursor + "$", 0},
		{"older records", 1, 3, "b d e f", `^cluster scan: 1 older records expired before they could be read\n` + cursor + "$", 0},
		{"a newer record", 1, 5, "b f", fmt.Sprintf(failure, "2 to 4"), cmdline.ExitFailed},
		{"a complete partition", 0, 2, "a c d e f", fmt.Sprintf(failure, "1 to 1"), cmdline.ExitFailed},
	} {
		o.out("create -topic t -partitions 1")
		o.fillPages("a b")
		o.fill(0, "c d")
		o.trim(c.before)

		code, words, errs := o.scan("", func() {
			o.fill(0, "e f")
			o.trim(c.after)
		})
		assert.Equal(t, c.want, words, c.name)
		assert.Regexp(t, c.errs, errs, c.name)
		assert.Equal(t, c.code, code, c.name)

		// A script may keep all that a scan with status 0 has printed on standard error.
		if code == 0 {
			o.fill(0, "g")
			_, words, _ = o.scan(errs, func() {})
			assert.Equal(t, "g", words, c.name)
		}
		o.out("delete -topic t")
	}
}

func TestScanSkipsNothingThatWasRemovedSinceItsCursor(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -partitions 1")
	o.fill(0, "a b")
	o.trim(1)
	_, _, cursor := o.scan("", func() {})

	o.fill(0, "c d")
	o.trim(3)
	code, words, errs := o.scan(cursor, func() {})
	require.Equal(t, cmdline.ExitFailed, code)
	require.Empty(t, words)
	require.True(t, strings.HasPrefix(errs, cursor), "the cursor must not move: %s", errs)
}
