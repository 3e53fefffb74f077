//go:build integration

package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAttachAndDetach(t *testing.T) {
	t.Parallel()
	addr := strings.TrimPrefix(startLone(t).url, "http://")
	run := func(command string, want int, output string) {
		code, out, errs := runHere(t.Context(), nil, append(strings.Fields(command), "-http", addr)...)
		require.Regexp(t, output, out+errs, command)
		require.Equal(t, want, code, command)
	}
	run("create -topic now -partitions 1", 0, "created")
	run("create -topic later -partitions 1", 0, "created")
	run("attach -topic now", 2, "-child")
	run("attach -topic now -child later -delay 1h", 0, "^$")
	run("attach -topic later -child now", 1, "cycle")
	run("put -topic now -key a -value 1", 0, "at offset 0")
	run("attachments -topic now", 0, `now +later +1h0m0s +1 +0\n`)
	effect := "effect: stops copying now to later\n  waiting records skipped: 1\n" +
		"  note: attaching it again copies only the records that follow\n  old delay: 1h0m0s\n" +
		"  undo: cluster attach -topic now -child later -delay 1h0m0s -http " + addr + "\n"
	run("detach -topic now -child later -dry-run", 0, "^"+effect+"dry run: nothing was changed\n$")
	code, out, errs := runHere(t.Context(), nil, "detach", "-topic", "now", "-child", "later", "-http", addr)
	require.Zero(t, code, errs)
	require.Empty(t, out)
	require.Equal(t, effect, errs)
	run("detach -topic now -child later -dry-run", 1, "not attached")
	run("detach -topic now -child later", 1, "not attached")
}

func TestOnlyTheCommandDelayShortensADelay(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic now")
	o.out("create -topic later")
	const pair = " -topic now -child later"
	o.fails("delay -delay 1h"+pair, "not attached")
	o.out("attach -delay 1h" + pair)
	o.out("put -topic now -key a -value 1")

	o.out("attach -delay 2h" + pair)
	o.fails("attach"+pair, "to shorten it, use the command delay")
	code, _, errs := o.run(nil, "delay"+pair)
	require.Equal(t, 2, code, errs)
	require.Regexp(t, `2h0m0s +1 +0\n`, o.out("attachments -topic now"))

	shortened := o.effect("delay -delay 1h" + pair)
	require.False(t, shortened.Harmless)
	require.Regexp(t, `1h0m0s +1 +0\n`, o.out("attachments -topic now"))
	o.undo(shortened)
	require.Regexp(t, `2h0m0s +1 +0\n`, o.out("attachments -topic now"))

	o.out("delay -delay 0" + pair)
	require.Equal(t, "1\n", o.out("consume -topic later -follow -n 1"))
}
