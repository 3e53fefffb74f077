//go:build integration

package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// Two of three data directories are lost, and the third is recovered with all its records. A lost
// node that returns is fenced and does no harm.
//
// Property: R33
func TestOneProcessIsLeft(t *testing.T) {
	longtest.Skip(t) // real time: three processes
	defer http.DefaultClient.CloseIdleConnections()
	nodes := startProcesses(t)
	a, b, c := nodes[0], nodes[1], nodes[2]
	mustRun(t, "", "create", "-topic", "lines", "-partitions", "3", "-http", b.http)
	var want []string
	produce := func(n int) {
		var in strings.Builder
		for range n {
			line := "line " + strconv.Itoa(len(want))
			want = append(want, line)
			in.WriteString(line + "\n")
		}
		mustRun(t, in.String(), "produce", "-topic", "lines", "-http", c.http)
	}
	consumed := func() []string {
		return strings.Split(strings.TrimSuffix(mustRun(t, "", "consume", "-topic", "lines", "-http", c.http), "\n"), "\n")
	}
	produce(300)
	require.Eventually(t, func() bool {
		return membersOf(t, c.http).Version == metastore.NewestVersion
	}, 30*time.Second, 50*time.Millisecond, "the cluster's version is raised, as reclaim needs it")
	c.waitFor(a)
	code, _, errs := runHere(t.Context(), nil, "quarantine", "list", "-http", a.http+","+c.http)
	require.Zero(t, code, errs)
	require.Equal(t, "cluster quarantine list: members that were not asked: b; give their addresses in -http\n", errs)
	code, _, errs = runHere(t.Context(), nil, "recover", "-dirs", c.dir)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, "stop its node first")
	kill := func(nodes ...*process) {
		for _, p := range nodes {
			require.NoError(t, p.Kill())
		}
	}
	kill(a, b)
	code, shown, errs := runHere(t.Context(), nil, "members", "-http", a.http+","+c.http, "-timeout", "2s")
	require.Equal(t, cmdline.ExitLocal, code, errs)
	require.Regexp(t, `^As c knows it, which may be old: .*\n\nNAME .*\na +1 +voter.*\nb +2 +voter.*\nc +3 +voter`, shown)
	require.Contains(t, errs, "this is what c knows, and it may be old. "+daemon.NoLeaderHint)
	require.Eventually(t, func() bool {
		return strings.Contains(mustRun(t, "", "status", "-http", c.http), "metadata has no leader: nothing of the cluster can be changed. "+daemon.NoLeaderHint)
	}, 20*time.Second, 200*time.Millisecond)
	kill(c)

	code, _, errs = runHere(t.Context(), nil, "recover", "-dirs", b.dir+","+c.dir)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, "have a majority of the metadata and of every partition: start them")

	// a is lost for good; b is thought to be, and comes back later.
	require.NoError(t, os.RemoveAll(a.dir))
	away := b.dir + "-away"
	require.NoError(t, os.Rename(b.dir, away))
	tmp := t.TempDir()
	file := func(name, text string) string {
		path := filepath.Join(tmp, name)
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	require.Contains(t, mustRun(t, "", "recover", "salvage", "-dir", c.dir), "nothing to salvage")
	survey := file("c.json", mustRun(t, "", "recover", "survey", "-dir", c.dir))
	code, other, words := runHere(t.Context(), nil, "recover", "plan", survey)
	require.Zero(t, code, words)
	require.Regexp(t, `(?m)^  metadata: r3 on c, whose log ends with entry \d+ of term \d+`, words)
	require.Contains(t, words, "none of the 3 partitions in the metadata")
	code, _, errs = runHere(t.Context(), nil, "recover", "apply", "-plan", survey, "-dir", c.dir)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, "c.json is a survey, not a plan")
	code, _, errs = runHere(t.Context(), nil, "recover", "plan", file("a plan.json", other))
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, "a plan.json is a plan, not a survey")

	require.Contains(t, mustRun(t, "", "recover", "-dirs", c.dir), "Nothing was changed")
	kept := filepath.Join(tmp, "plan.json")
	out := mustRun(t, "", "recover", "-dirs", c.dir, "-plan", kept, "-yes")
	require.Regexp(t, `(?m)^  a \(n1, at .*\n  b \(n2, at `, out)
	require.Contains(t, out, "c is in recovery epoch 1")
	mustRun(t, "", "recover", "apply", "-plan", kept, "-dir", c.dir) // once more is harmless
	code, _, errs = runHere(t.Context(), nil, "recover", "apply", "-plan", file("other.json", other), "-dir", c.dir)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, "the plan was not applied")
	code, _, errs = runHere(t.Context(), nil, "recover", "-dirs", c.dir, "-plan", kept, "-yes")
	require.Equal(t, cmdline.ExitFailed, code)
	require.NotContains(t, errs, "applied in part")
	require.Contains(t, errs, "nothing to recover: the surviving nodes are in recovery epoch 1 already")

	c.start()
	c.waitReady()
	require.ElementsMatch(t, want, consumed())
	produce(100)
	require.ElementsMatch(t, want, consumed())
	require.Regexp(t, `(?m)^recovery epoch 1, plan [0-9a-f]{32} of .*: left behind 2 nodes; 3 partitions went on from one replica, 0 lost; what was set aside is held: recover end-hold -epoch 1$`,
		mustRun(t, "", "members", "-http", c.http))

	// What is deleted now is held too, so that no sweeper takes it meanwhile.
	mustRun(t, "", "create", "-topic", "late", "-partitions", "1", "-replicas", "1", "-http", c.http)
	mustRun(t, "one\n", "produce", "-topic", "late", "-http", c.http)
	mustRun(t, "", "delete", "-topic", "late", "-http", c.http)
	var entry string
	require.Eventually(t, func() bool {
		_, list, _ := runHere(t.Context(), nil, "quarantine", "list", "-http", c.http)
		if m := regexp.MustCompile(`deleted +(late@\w+~1)\s`).FindStringSubmatch(list); m != nil {
			entry = m[1]
		}
		return entry != ""
	}, 20*time.Second, 50*time.Millisecond)
	code, _, errs = runHere(t.Context(), nil, "quarantine", "restore", "-entry", entry, "-topic", "back", "-http", c.http)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, "give the number (-partitions), or a partial restore (-partial)")
	for step, want := range map[string]int{"reclaim": cmdline.ExitFailed, "show": cmdline.ExitOK} {
		code, out, errs = runHere(t.Context(), nil, "quarantine", step, "-entry", entry, "-http", c.http)
		require.Equal(t, want, code, errs)
		require.Contains(t, out+errs, "recover end-hold -epoch 1")
		require.NotRegexp(t, "EndHold|goes by itself", out+errs)
	}

	require.NoError(t, os.Rename(away, b.dir))
	b.start()
	require.Equal(t, cmdline.ExitFenced, b.Wait())
	text, err := os.ReadFile(b.dir + ".log")
	require.NoError(t, err)
	require.Contains(t, string(text), "fenced: the cluster moved to recovery epoch 1")
	for _, did := range []string{"ended the hold of", "no hold was left of"} {
		require.Equal(t, did+" recoveries up to epoch 1; nothing is held: what was set aside may be destroyed\n",
			mustRun(t, "", "recover", "end-hold", "-epoch", "1", "-http", b.http+","+c.http))
	}
	require.Contains(t, mustRun(t, "", "members", "-http", b.http+","+c.http), "nothing is held")
	produce(100)
	require.ElementsMatch(t, want, consumed())
	require.Zero(t, c.end(syscall.SIGTERM))
}

// One of three directories is lost, with the only replica of some partitions. A survivor that
// starts before the plan is applied to it exits with a distinct status, every time, until it is.
// Afterwards the remaining records are readable and the lost partitions are listed.
//
// Property: R33
func TestPlanIsToBeApplied(t *testing.T) {
	longtest.Skip(t) // real time: three processes
	defer http.DefaultClient.CloseIdleConnections()
	nodes := startProcesses(t)
	a, b, c := nodes[0], nodes[1], nodes[2]
	mustRun(t, "", "create", "-topic", "single", "-partitions", "6", "-replicas", "1", "-http", b.http)
	var lines [6]string
	for i := range lines {
		lines[i] = "of " + strconv.Itoa(i)
		mustRun(t, lines[i]+"\n", "produce", "-topic", "single", "-partition", strconv.Itoa(i), "-http", b.http)
	}
	var status api.StatusAnswer
	answer, err := http.Get("http://" + b.http + "/status")
	require.NoError(t, err)
	require.NoError(t, json.NewDecoder(answer.Body).Decode(&status))
	require.NoError(t, answer.Body.Close())
	var left, lost []string
	for _, p := range status.Known {
		if slices.Equal(p.On, []string{"a"}) {
			lost = append(lost, fmt.Sprintf("single/%d", p.Partition))
		} else {
			left = append(left, lines[p.Partition])
		}
	}
	require.NotEmpty(t, lost)
	require.NotEmpty(t, left)
	for _, p := range nodes {
		require.NoError(t, p.Kill())
	}
	require.NoError(t, os.RemoveAll(a.dir))

	tmp := t.TempDir()
	plan := filepath.Join(tmp, "plan.json")
	for _, p := range []*process{b, c} {
		require.NoError(t, os.WriteFile(filepath.Join(tmp, p.name), []byte(mustRun(t, "", "recover", "survey", "-dir", p.dir)), 0o600))
	}
	require.NoError(t, os.WriteFile(plan, []byte(mustRun(t, "", "recover", "plan", filepath.Join(tmp, "b"), filepath.Join(tmp, "c"))), 0o600))
	mustRun(t, "", "recover", "apply", "-plan", plan, "-dir", c.dir)
	code, _, errs := runHere(t.Context(), nil, "recover", "-dirs", c.dir+","+b.dir, "-yes")
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, "cluster recover apply -plan FILE -dir DIR, for "+b.dir+"\n")
	c.start()
	for range 2 { // when it meets c, and at once
		b.start()
		require.Equal(t, cmdline.ExitApply, b.Wait())
	}
	text, err := os.ReadFile(b.dir + ".log")
	require.NoError(t, err)
	require.Regexp(t, `(?m)^cluster node: stele: not recovered: .*: apply plan [0-9a-f]{32} to it, and do not empty it.*\ncluster node: storage: .*: apply its plan [0-9a-f]{32}, and do not empty it`, string(text))
	_, out, _ := runHere(t.Context(), nil, "inspect", b.dir)
	require.Contains(t, out, "  RECOVERY: ")

	mustRun(t, "", "recover", "apply", "-plan", plan, "-dir", b.dir)
	b.start()
	b.waitReady()
	c.waitReady()
	code, out, errs = runHere(t.Context(), nil, "consume", "-topic", "single", "-http", b.http+","+c.http)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Equal(t, left, strings.Split(strings.TrimSuffix(out, "\n"), "\n"))
	for _, p := range lost {
		require.Contains(t, errs, "cluster consume: "+p+": a forced recovery left no replica of "+p)
	}
	require.Contains(t, mustRun(t, "", "status", "-http", b.http+","+c.http), lost[0]+" is lost: ")
	for _, p := range []*process{b, c} {
		require.Zero(t, p.end(syscall.SIGTERM))
	}
}

// The printed plan lists lost partitions and counts records that may not have been committed.
//
// Property: R33
func TestPlanInWords(t *testing.T) {
	lines := func(p uint32) membership.PlannedGroup {
		return membership.PlannedGroup{Topic: "lines", Partition: p, Group: storage.GroupID(10 + p)}
	}
	var out bytes.Buffer
	printPlan(&out, &stele.RecoveryPlan{
		Cluster: "example", From: 1, To: 2, Kept: 4, Forced: []membership.PlannedGroup{lines(1)}, Lost: []membership.PlannedGroup{lines(2), {Topic: "old", Before: true}},
		LeftBehind: []membership.SurveyedMember{{Node: 3, Name: "c", Addr: "c:1"}},
		Nodes: []membership.PlannedNode{
			{Node: 1, Name: "a", Addr: "a:1", GoesOn: true, Forced: []membership.ForcedReplica{{Group: 1, Replica: 1, Last: 9, LastTerm: 2}}},
			{Node: 2, Name: "b", Addr: "b:1", SetAside: []stele.ReplicaID{2}, Forced: []membership.ForcedReplica{{Group: 11, Replica: 7, Last: 5, LastTerm: 3, Unsure: 1}}},
		},
	})
	require.Equal(t, strings.ReplaceAll(`Recovery of cluster "example" (ID) from recovery epoch 1 to 2, plan ID

Surviving nodes:
  a (n1, at a:1) with its own metadata; replicas set aside: 0
  b (n2, at b:1) with the metadata of a; replicas set aside: 1

Excluded for good, because no directory was given. If one is still readable, stop and add it: it may have data that the others lack
  c (n3, at c:1)

Continuing from one replica:
  metadata: r1 on a, whose log ends with entry 9 of term 2
  lines/1: r7 on b, whose log ends with entry 5 of term 3; 1 entry is kept but not known to be committed
4 partitions continue unchanged, with a surviving majority

Lost, with all records: no replica is left. Copy the other partitions of their topics elsewhere, then delete them
  lines/2
  old/0, since an earlier recovery

Unknown:
  records, topics and members that only the lost nodes had. They are gone, even if acknowledged, and cannot be listed
  whether the kept entries that are not known to be committed were acknowledged (1 entry). They now count as committed

To grow the cluster again, start nodes on empty directories, with new names or those of the lost nodes:
  node -name NAME -join a:1,b:1 -advertise ITS_ADDRESS -http ...
Without -join, they join only if one of their -peers has survived. Otherwise they create a second, empty cluster.

Keep the excluded nodes off, so that they cannot contact the survivors. Delete their directories only after you have checked the recovered cluster.

`, "ID", strings.Repeat("0", 32)), out.String())
	out.Reset()
	printPlan(&out, &stele.RecoveryPlan{Kept: 4})
	require.NotContains(t, out.String(), "no replica is left")
	a := api.DescribeMembers(stele.Cluster{Recoveries: []stele.Recovery{
		{Epoch: 1, DestructionHeld: true}, {Epoch: 2, Stamp: metastore.Stamp(time.Unix(0, 0).UnixMilli()), LeftBehind: []stele.NodeID{1}},
	}}, nil, nil)
	out.Reset()
	printRecovery(&a, &out)
	require.Equal(t, "recovery epoch 2, plan "+strings.Repeat("0", 32)+" of 1970-01-01T00:00:00Z: left behind 1 node; 0 partitions went on from one replica, 0 lost; what was set aside is held: recover end-hold -epoch 1\n", out.String())
	a.Recoveries[1].Held = true
	require.Equal(t, "ended the hold of recoveries up to epoch 1; a later one still holds all that was set aside: recover end-hold -epoch 2", api.HoldEnded(a.Recoveries, 1))
}
