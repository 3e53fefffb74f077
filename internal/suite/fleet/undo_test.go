//go:build integration

package fleet

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/metastore"
)

// An undo is a rollout that an operator takes back with kubectl rollout undo.
type undo struct {
	grace    time.Duration
	replaced int           // old pods that have been deleted when the release turns out to be bad
	delay    time.Duration // from the last of those deletions
	crashes  bool
	uptime   time.Duration // of a process that crashes
	reaction time.Duration // until the undo
}

func TestOrchestratorUndoesARelease(t *testing.T) {
	if *fleets == 0 {
		longtest.Skip(t)
	}

	for seed := *fleetsSeed; seed < *fleetsSeed+*fleets; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			run(t, options{seed: seed, size: 1 + int(seed%5), disposable: true, configure: slowCopies}, func(f *fleet) {
				u := undo{
					grace:    []time.Duration{longGrace, longGrace, shortGrace}[f.rng.IntN(3)],
					replaced: f.rng.IntN(f.size + 1),
					delay:    time.Duration(2+f.rng.IntN(30)) * time.Second,
					crashes:  f.rng.IntN(5) > 0,
					uptime:   time.Duration(5*f.rng.IntN(2)) * time.Second,
					reaction: time.Duration(f.rng.IntN(90>>f.rng.IntN(4))) * time.Second,
				}
				f.Logf("%d pods, %+v", f.size, u)
				f.Log("outcome:", u.play(f))
			})
		})
	}
}

func TestAnUndoFinishesOnTheMachinesThatTheManifestAsksFor(t *testing.T) {
	longtest.Skip(t)
	run(t, options{size: 3, disposable: true, configure: slowCopies}, func(f *fleet) {
		u := undo{
			grace:    longGrace,
			replaced: 1,
			delay:    2 * time.Second, // the first new pod is receiving replicas
			crashes:  true,
			reaction: 20 * time.Second,
		}
		require.Equal(f, "finished", u.play(f))
	})
}

// play requires that the undo finishes and loses nothing, if need be after the advice of a listed problem,
// or else is one of the cases that the manual excepts. It returns which.
func (u undo) play(f *fleet) (outcome string) {
	verifyBulk := f.fill(2, bulkBytes/2)
	load := f.startLightLoad(4)
	d := f.deployment(u.grace)

	d.template = newRelease
	require.True(f, d.runUntil(20*time.Minute, func() bool { return d.deleted >= u.replaced }), "a good rollout halts")
	d.runFor(u.delay)
	d.note("the release turns out to be bad")
	d.crashing = u.crashes
	d.uptime = u.uptime
	d.runFor(u.reaction)

	d.note("undo")
	d.template = oldRelease
	d.changed = time.Now()
	undone := time.Now()

	outcome = "finished"
	for !d.runUntil(30*time.Second, d.complete) {
		require.Less(f, time.Since(d.changed), 10*time.Minute, "the undo hangs")
		if time.Since(d.changed) < 2*time.Minute {
			continue
		}

		if u.isExcepted(d, undone) {
			return excepted
		}
		if code := d.advises("in place"); code != "" && outcome == "finished" {
			d.note("following the advice of %s", code)
			d.setOldImage()
			outcome = "finished after the advice of " + code
		}
	}

	d.runFor(10 * time.Second) // Kubernetes can report success before the leaders miss a deleted pod
	if u.isExcepted(d, undone) {
		return excepted
	}

	// The last old pod of a fleet of two cannot leave, and ends with its grace period.
	d.runUntil(2*time.Minute, func() bool { return len(d.pods) == f.size })
	for _, p := range slices.Clone(d.pods) {
		if p.stopped != nil {
			require.Equal(f, 2, f.size, "%s is still terminating", p.name)
			d.removePod(p)
		}
	}

	load.awaitProgress()
	load.stop()
	verifyBulk()
	f.requireWritable("orders")
	load.verify()
	return outcome
}

const excepted = "a majority was deleted before any probe"

// isExcepted reports whether a group has lost a majority of its disks. It fails unless the manual states that case.
func (u undo) isExcepted(d *deployment, undone time.Time) bool {
	group := d.withoutMajorityOfDisks()
	if group == "" {
		return false
	}

	probed := slices.ContainsFunc(d.pods, func(p *pod) bool { return p.probed && !p.created.Before(undone) })
	require.False(d, probed, "a probe has passed, and %s has lost a majority of its disks", group)
	require.True(d, (u.crashes && d.size == 1) || (u.grace == shortGrace && d.killed.Load()), "%s has lost a majority of its disks", group)
	return true
}

// advises returns the code of a problem that a running node lists with these words in its advice, or "".
func (f *fleet) advises(words string) string {
	for _, m := range f.running() {
		all, _ := m.node().Problems(f.Context()) // a node that has just closed lists none
		for _, p := range all {
			if strings.Contains(p.Advice, words) {
				return p.Code
			}
		}
	}
	return ""
}

// isLeaderless reports whether the first running member has a replica of a partition, and knows no leader for it.
func (f *fleet) isLeaderless(topic string, partition uint32) bool {
	return slices.ContainsFunc(f.first().Status().Partitions, func(s stele.PartitionStatus) bool {
		return s.Topic == topic && s.Partition == partition && s.Leader == 0
	})
}

// withoutMajorityOfDisks names a group most of whose voters' machines are gone, or returns "".
func (f *fleet) withoutMajorityOfDisks() string {
	if len(f.running()) == 0 || len(f.first().Members()) == 0 {
		return "" // no member runs that could tell
	}

	exists := map[stele.NodeID]bool{}
	var voters []stele.NodeID
	for _, member := range f.first().Members() {
		exists[member.Node] = slices.ContainsFunc(f.all(), func(m *machine) bool { return m.name == member.Name })
		if member.Seat == stele.SeatVoter {
			voters = append(voters, member.Node)
		}
	}
	if !standing.Majority(voters, func(n stele.NodeID) bool { return exists[n] }) {
		return "the metadata"
	}

	for _, t := range f.first().Internals().Meta.Topics() {
		for _, p := range t.Partitions {
			replicas := p.Replicas
			if len(replicas) == 1 && p.Target.Adds() && f.isLeaderless(t.Name, p.Index) {
				replicas = []metastore.Assignment{replicas[0], p.Target.Add} // it votes before the metadata knows
			}
			if !standing.Majority(replicas, func(a metastore.Assignment) bool { return exists[a.Node] }) {
				return fmt.Sprintf("%s/%d", t.Name, p.Index)
			}
		}
	}
	return ""
}
