//go:build integration

package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/admin/internal/server"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
)

// An operator reaches a service that mounts the handler below a prefix, beside its own pages.
func TestOperateAService(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	const token = "0123456789abcdef"
	f := feature.Start(t, 2, func(c *stele.Config) { c.Tick = 10 * time.Millisecond })
	node := f.Node(0)
	h, err := admin.New(node, admin.Config{Token: token})
	require.NoError(t, err)
	mux := http.NewServeMux()
	mux.Handle("/admin/", http.StripPrefix("/admin/", h))
	mux.Handle("/moved/", http.RedirectHandler("/", http.StatusFound))
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<p>Welcome") })
	web := httptest.NewServer(mux)
	defer web.Close()
	defer h.Close(f.Ctx)

	// expect runs a command, and matches its exit code and output, with single spaces, against a pattern.
	// It leaves out the effect, which has tests of its own.
	effect := regexp.MustCompile(`(?m)^effect: .*\n(  .*\n)*`)
	expect := func(line, pattern string) {
		t.Helper()
		var out strings.Builder
		code := Run(f.Ctx, Config{HTTP: web.URL + "/admin/", Token: token, Stdin: strings.NewReader("k:one\n\x1b[2J\n"), Stdout: &out, Stderr: &out}, strings.Fields(line))
		require.Regexp(t, "^"+pattern, fmt.Sprint(code, " ", strings.Join(strings.Fields(effect.ReplaceAllString(out.String(), "")), " ")), line)
	}
	expect("create -topic t -partitions 1 -replicas 1 -keep-bytes 1GB -json", `0 {"name":"t",`)
	expect("create -topic dead -partitions 1", "0 created dead")
	expect("create -topic t -json", `1 stele create: .* {"error":".*","outcome":"refused","code":"topic_exists"}$`)
	expect("create -json", `2 .*"code":"usage"}$`)
	expect("delete -topic t -http "+web.URL, "1 .*check the prefix")
	expect("delete -topic t -http "+web.URL+"/moved", "1 .*302 Found: check the prefix")
	expect("configure -topic t -keep-age 7d -max-record-bytes 1KiB", "0 name t .* keep-age 168h0m0s keep-bytes 1000000000 .* max-record-bytes 1024$")
	expect("settings -topic t -json", `0 {.*"keep_age":"168h0m0s"`)
	expect("produce -topic t -key-separator : -json", `0 {"bytes":9,"records":2,"repeated":0}$`)
	expect("records -topic t", `0 PARTITION OFFSET TIME KEY VALUE 0 0 \S+ k one 0 1 \S+ - "\\x1b\[2J"$`)
	expect("records -topic t -n 1", "0 .* one there may be more: repeat with -cursor 0:1$")

	const q = " -topic t -name q"
	expect("queue create -dead-letter dead -json"+q, "0 {}$")
	expect("queue describe"+q, "0 .* retries-for 11s to 15s dead-letter-canceled false ")
	expect("queue configure -max-attempts 100"+q, "0 .* retries-for 1h10m32s to 1h34m3s dead-letter-canceled false ")
	expect("queue configure -max-attempts 1000000 -retry-delay 168h"+q, "0 .* retries-for 1921535h.* to 2562047h")
	expect("queue configure -max-attempts 2 -retry-delay 5s"+q, "0 .* visibility 30s dead-letter dead max-attempts 2 retry-delay 5s ")
	expect("queue jobs"+q, `0 PARTITION .* 0 0 0 - - k one 0 1 0 `)
	queue, err := node.OpenQueue(f.Ctx, "t", "q")
	require.NoError(t, err)
	messages, err := queue.Receive(f.Ctx, 2)
	require.NoError(t, err)
	require.NoError(t, queue.Reject(f.Ctx, messages...))
	f.Until("dead letters", func() bool { s, _ := queue.Status(f.Ctx); return s.DeadLettered == 2 })
	const waiting = "0 note: dead letters that wait for the queue q of t: 2 "
	expect("queue list -topic t", waiting+"QUEUE .* REMOVED q .* 2 0$")
	expect("queues", waiting+"TOPIC .* DEAD-LETTERED t q 0 0 0 2$")
	expect("queue dead-letters -times"+q, `0 OFFSET .* 0 rejected 1 \S+Z - k one 1 rejected `)
	expect("queue redrive -offset 1"+q, "0 redrove 1 dead letter to q$")
	expect("queue redrive -offset 1 -json"+q, `0 {"letters":0,"effect":`)
	expect("queue dead-letters -all -times"+q, `0 .* 0 rejected 1 \S+ - k one 1 redriven `)
	expect("queue discard"+q, "[12] .*give either all")
	expect("queue discard -key other"+q, "0 discarded 0 dead letters of q$")
	expect("queue redrive"+q, "0 redrove 1 dead letter to q$")
	expect("queue configure -dead-letter="+q, "0 name q depth 2 .* dead-letter - max-attempts 0 retry-delay 5s .* retries-for forever dead-letter-canceled false ")

	expect("queue pause"+q, "0 paused q$")
	expect("queues", `0 TOPIC .* t q \(paused\) 2 `)
	expect("queue cancel -partition 0 -offset 2"+q, "0 canceled job 0/2 of q$")
	expect("queue cancel -partition 0 -offset 2 -json"+q, `1 .*"entry_not_found"}$`)
	expect("queue cancel -partition 0"+q, "2 .*offset")
	expect("queue describe"+q, "0 name q depth 1 .* canceled 1 paused true ")
	expect("queue resume"+q, "0 resumed q$")
	messages, err = queue.Receive(f.Ctx, 2)
	require.NoError(t, err)
	receipt, _ := messages[0].Receipt.MarshalText()
	expect("queue snooze -for 1h -receipts "+string(receipt)+q, "0 $")
	expect("queue jobs -state delayed"+q, "0 PARTITION .* 0 3 0 2")
	expect("queue jobs"+q, "0 PARTITION .* 0 3 0 2")
	expect("queue jobs -key k -json"+q, `0 .*"offset":3,.*"state":"delayed"`)
	expect("queue jobs -key other"+q, "0 PARTITION .* VALUE$")
	expect("queue retry -offset 3"+q, "[12] .*give partition and offset")
	expect("queue retry -key other"+q, "0 ended the delay of 0 jobs of q$")
	for _, jobs := range []string{" -key k", " -partition 0 -offset 3", ""} {
		expect("queue retry"+jobs+q, "0 ended the delay of 1 job of q$")
		messages, err = queue.Receive(f.Ctx, 1)
		require.NoError(t, err)
		require.NoError(t, queue.Snooze(f.Ctx, time.Hour, messages...))
	}

	store, err := kv.Open(f.Ctx, node, "s", kv.Config{})
	require.NoError(t, err)
	f.OK(store.Put(f.Ctx, "a/../b", []byte("v")))
	leases, err := lease.Open(f.Ctx, node, "s", lease.Config{})
	require.NoError(t, err)
	f.OK(leases.Acquire(f.Ctx, "lock", lease.Options{Value: []byte("me"), TTL: time.Hour}))
	scheduler, err := schedule.Open(f.Ctx, node, "s", schedule.Config{})
	require.NoError(t, err)
	require.NoError(t, scheduler.Add(f.Ctx, schedule.Item{ID: "i", Topic: "t", After: time.Hour, Record: stele.Record{Value: []byte("later")}}))
	expect("stores", "0 KIND NAME TOPIC TIMERS UNDELIVERED kv s _stele.kv.s 0 0 lease s _stele.lease.s - - schedule s ")
	f.OK(store.Commit(f.Ctx, kv.Schedule(schedule.Item{ID: "i", Topic: "t", After: time.Hour, Record: stele.Record{Value: []byte("own")}})))
	expect("schedule list -kv -store s", "0 ID .* t - own$")
	expect("schedule cancel -kv -store s -id i", `0 canceled "i"$`)
	expect("schedule get -kv -store s -id i", "1 ")
	expect("kv list -store s -prefix a/", `0 KEY .* a/\.\./b \d+ - v$`)
	expect("kv get -store s -key a/../b", "0 v$")
	expect("lease list -store s", `0 NAME .* lock \d+ 1h0m0s held 0 me$`)
	expect("lease get -store s -name lock", "0 NAME .* me$")
	expect("lease get -store s -name loc -json", `1 .*"entry_not_found"}$`)
	expect("lease break -store s -name lock -token 999 -json", `1 .*"entry_not_found"}$`)
	expect("lease break -store s -name lock", `0 broke the lease with token \d+; it passes on`)
	expect("lease list -store s", `0 NAME .* broken 0 me$`)
	expect("lease break -store s -name lock -force", `0 freed the lease with token \d+$`)
	expect("lease get -store s -name lock", "1 ")
	expect("kv delete -store s", "2 .*prefix")
	expect("kv delete -store s -prefix=", "[12] .*prefix")
	expect("kv delete -store s -prefix a/", "0 keys deleted: 1$")
	expect("schedule list -store s", `0 ID .* i 2\S+ - - t - later$`)
	expect("schedule add -store s -id r -topic t -repeat @yearly -value v", `0 scheduled "r"$`)
	expect("schedule add -store s -id r -topic t -if-absent", `0 "r" is already scheduled$`)
	expect("schedule add -store s -id r -topic t -repeat noon", "1 .*cron expression")
	expect("schedule list -store s", `0 ID .* r 2\S+ @yearly - t - v i `)
	expect("schedule cancel -store s -id r", `0 canceled "r"$`)
	expect("schedule cancel -store s -id r -json", `1 .*"entry_not_found"}$`)
	expect("schedule get -store s -id i -json", `0 {"id":"i","topic":"t",.*"value":"later"`)
	expect("kv", "2 stele kv: want list, get, put or delete")

	topic, err := node.DescribeTopic(f.Ctx, "t")
	require.NoError(t, err)
	from, to := node.Name(), f.Node(1).Name()
	if topic.Partitions[0].Replicas[0].Node != node.Status().Node {
		from, to = to, from
	}
	expect("partitions -topic t", "0 PARTITION NODES MOVING-TO 0 "+from+" -$")
	expect("move -topic t -partition 0 -from "+from+" -to "+to, "0 t/0 is moving from "+from+" to "+to+"$")
	expect("partitions -topic t", "0 .* 0 .*"+to)
	expect("status -json", `0 \[{"http":"127.0.0.1:\d+/admin","name":`)
	expect("can-stop -json -name "+from, `5 {"safe":false,.*"code":"blocked"}$`)
	expect("backup -json -topics dead -out "+filepath.Join(t.TempDir(), "b"), `0 .*{"file":".*","topics":\["dead"\],"bytes":\d+,"lost":0}$`)
}

// Every command that talks to a node has -json, and no help text has a placeholder left.
func TestEveryCommandHasHelp(t *testing.T) {
	longtest.SkipSlow(t)
	all := namesOf(commands())
	for _, o := range server.Operations() {
		if strings.Contains(o.Command, " ") {
			all = append(all, o.Command)
		}
	}
	for _, name := range all {
		code, _, help := runHere(t.Context(), nil, append(strings.Fields(name), "-h")...)
		require.Zero(t, code, name)
		require.NotContains(t, help, "{cli}", name)
		require.True(t, !strings.Contains(help, "\n  -timeout ") || strings.Contains(help, "\n  -json\n"), name)
	}
}
