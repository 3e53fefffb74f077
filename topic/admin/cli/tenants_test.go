//go:build integration

package cli

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func TestEachSettingOfAQueueChangesAlone(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	const q = " -topic t -name q"
	o.out("create -topic t -partitions 1")
	o.out("create -topic failed -partitions 1")
	o.out("queue create" + q + " -visibility 1m -dead-letter failed -max-attempts 9 -retry-delay 2s -max-retry-delay 1h -handler-timeout 1m " +
		"-delete-finished -dead-letter-canceled -tenant-header tenant -priority-header priority -order-by-key " +
		"-concurrency 8 -tenant-concurrency 2 -rate 1000000 -tenant-rate 0.5")

	all := o.queue("t", "q").Config
	require.Regexp(t, `dead-letter-canceled +true\ntenant-header +tenant\npriority-header +priority\norder-by-key +true\n`+
		`concurrency +8\ntenant-concurrency +2\nrate +1e\+06\ntenant-rate +0.5\n$`, o.out("queue describe"+q))

	for flag, change := range map[string]func(*stele.QueueConfig){
		"-max-attempts 3":             func(c *stele.QueueConfig) { c.MaxAttempts = 3 },
		"-dead-letter-canceled=false": func(c *stele.QueueConfig) { c.DeadLetterCanceled = false },
		"-tenant-header customer":     func(c *stele.QueueConfig) { c.TenantHeader = "customer" },
		"-priority-header ''":         func(c *stele.QueueConfig) { c.PriorityHeader = "" },
		"-order-by-key=false":         func(c *stele.QueueConfig) { c.OrderByKey = false },
		"-concurrency 0":              func(c *stele.QueueConfig) { c.Concurrency = 0 },
		"-tenant-concurrency 0":       func(c *stele.QueueConfig) { c.TenantConcurrency = 0 },
		"-rate 0":                     func(c *stele.QueueConfig) { c.Rate = 0 },
		"-tenant-rate 0":              func(c *stele.QueueConfig) { c.TenantRate = 0 },
	} {
		want := all
		change(&want)
		e := o.effect("queue configure" + q + " " + flag)
		require.Equal(t, want, o.queue("t", "q").Config, flag)
		require.Equal(t, !strings.HasPrefix(flag, "-order") && !strings.HasPrefix(flag, "-tenant-header"), e.Harmless, flag)

		o.undo(e)
		require.Equal(t, all, o.queue("t", "q").Config, flag)
	}

	for _, wrong := range []string{"-rate NaN", "-rate -1", "-rate Inf", "-rate fast"} {
		o.fails("queue configure"+q+" "+wrong, "ate")
	}
	o.fails("queue configure"+q+" -tenant-header ''", "TenantHeader")
	o.fails("queue create -topic t -name other -tenant-header ''", "is empty")

	o.undo(o.effect("queue delete" + q))
	require.Equal(t, all, o.queue("t", "q").Config)
}

func TestAnOperatorFindsAndCancelsATenant(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	const q = " -topic t -name q"
	o.out("create -topic t -partitions 1")
	o.out("queue create" + q + " -tenant-header tenant -order-by-key")
	mustRun(t, "k:1\nk:2\nk:3\n", "produce", "-topic", "t", "-key-separator", ":", "-header", "tenant=Big Co", "-http", o.url)
	mustRun(t, "4\n5\n", "produce", "-topic", "t", "-header", "tenant=\x1b[2J", "-http", o.url)
	o.produce("t", 0, 1)

	require.Regexp(t, `^DEPTH +LEASED +DELAYED +PAUSED +TENANT\n3 +0 +0 +false +Big Co\n2 .* "\\x1b\[2J"\n1 .* ""\nSelect .* -quoted-tenant`, o.out("queue tenants"+q))
	require.Contains(t, o.out("queue tenants -n 1"+q), "The list is cut. It lacks 2 tenants")
	require.Regexp(t, `VALUE\n0 +5 .*\n$`, o.out(`queue jobs -quoted-tenant '""'`+q))

	for _, step := range []string{"pause", "resume", "cancel", "jobs"} {
		o.fails("queue "+step+q+" -tenant ''", "tenant is empty")
	}
	require.Equal(t, "paused the tenant \"\" of q\n", o.out(`queue pause -quoted-tenant '""'`+q))
	require.Contains(t, o.out("queue explain -offset 5"+q), "its tenant is paused")
	require.False(t, o.queue("t", "q").Paused)

	// The advice can be pasted, and reaches this cluster.
	why := o.out("queue explain -offset 2" + q)
	require.Contains(t, why, "It is behind job 0/0")
	advice := regexp.MustCompile("`stele (.*?)`").FindStringSubmatch(why)
	require.Equal(t, "canceled job 0/0 of q\n", mustRun(t, "", words(advice[1])...))

	o.says(o.effect("queue cancel -tenant 'Big Co'"+q), "all unfinished jobs of one tenant", "unfinished jobs dropped: 2\n")
	require.Equal(t, `canceled 2 jobs of the tenant "\x1b[2J" of q`+"\n", o.out(`queue cancel -quoted-tenant '"\x1b[2J"'`+q))
	o.says(o.effect("queue cancel -tenant Big"+q), "check its name")
	require.EqualValues(t, 1, o.queue("t", "q").Depth)

	o.fails("resize -topic t -partitions 2", "one leader must see all of its jobs")
}

func TestProduceSetsHeaders(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -partitions 1")
	for flags, in := range map[string]string{
		"":                 "a\n",
		"-key-separator :": "k:a\nk:b\n",
		"-partition 0":     "a\n",
		"-input json":      `{"value":"a","headers":[{"key":"tenant","value":"old"},{"key":"id","value":"7"}]}` + "\n" + `{"value":"b"}`,
	} {
		mustRun(t, in, append(words("produce -topic t -header 'tenant=a=b & c' -header empty= "+flags), "-http", o.url)...)
	}

	records := o.out("consume -topic t -json")
	require.Equal(t, 6, strings.Count(records, `{"key":"empty","value":""},{"key":"tenant","value":"a=b & c"}]`), records)
	require.Equal(t, 1, strings.Count(records, `[{"key":"id","value":"7"},{"key":"empty"`), records)

	for _, wrong := range []string{"tenant", "=a", "a=1 -header a=2", "a=" + strings.Repeat("x", 5000)} {
		code, _, errs := o.run(strings.NewReader("v\n"), "produce -topic t -header "+wrong)
		require.Equal(t, 2, code, errs)
	}
}
