//go:build integration

package programs

import (
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

var survivalNames = map[simfs.Survival]string{
	simfs.Strict: "all that is not synced is lost", simfs.Random: "power loss", simfs.Kill: "kill",
}

// interrupt follows some steps with faults that strike work under way. All members run again
// afterwards, unless they were down before.
func (p *program) interrupt() {
	switch n := p.rng.IntN(12); {
	case p.quiet: // there is none
	case n < 3:
		p.note("crashes on cue")
		for range 3 + p.rng.IntN(7) {
			p.crashAndRestart()
		}
	case n == 3 && p.mayFail():
		p.note("file operations fail")
		for range 2 + p.rng.IntN(5) {
			p.failFileOperation()
		}
	}
}

// crashAndRestart crashes one member or all, and some of them again while they start.
func (p *program) crashAndRestart() {
	members, all := p.members(p.well), !p.mayFail() || p.rng.IntN(4) == 0
	if all {
		p.heal()
		members = p.members(p.runs)
	}
	if len(members) == 0 {
		return
	}
	p.beginBurst()
	down := p.crashOnCue(p.drawCue(), members, all, p.stir)
	p.c.Sleep(shortOrLong(p.rng) / 60)
	for _, i := range down {
		if p.rng.IntN(3) == 0 {
			q := &cue{class: atFile, skip: p.rng.IntN(drawFrom(p.rng, 30, 100))}
			p.crashOnCue(q, []int{i}, false, func() { p.startUnlessCrashed(i) })
		}
		p.start(i)
		p.c.Sleep(time.Duration(p.rng.Int64N(int64(300 * time.Millisecond))))
	}
	p.c.Sleep(time.Second + shortOrLong(p.rng)/30)
}

// startUnlessCrashed is start for a member that may crash in Open.
func (p *program) startUnlessCrashed(i int) {
	err := p.c.Open(i)
	if err == nil {
		p.startLoad(i)
	} else if !p.cues.hasFailed(p.c.Member(i).FS) {
		require.NoError(p.c.T, err, "seed %d: start of %s", p.seed, p.name(i))
	}
}

func (p *program) drawCue() *cue {
	q := &cue{class: drawFrom(p.rng, atFile, atFile, atSync, atSync, atCall, atCall, atFrame, atAck, atAck, atAck), peer: p.rng.IntN(2) == 0}
	switch {
	case q.class == atAck:
		q.skip = p.rng.IntN(12)
	case q.class == atFrame || p.rng.IntN(3) == 0:
		q.skip = p.rng.IntN(40)
	default:
		q.skip = preferRare
	}
	return q
}

// crashOnCue crashes the member at which the event of q happens, or all the given ones, while during
// runs or soon after. Without such an event they crash then. It returns those that crashed.
func (p *program) crashOnCue(q *cue, members []int, all bool, during func()) (down []int) {
	how := drawFrom(p.rng, simfs.Random, simfs.Random, simfs.Strict, simfs.Kill)
	traps := map[int]*testcluster.Trap{}
	for _, i := range members {
		traps[i] = p.c.Trap(i, how)
	}
	q.disks = p.disksOf(members)
	q.act = func(member int) error {
		if !all {
			maps.DeleteFunc(traps, func(i int, _ *testcluster.Trap) bool { return i != member })
		}
		testcluster.StrikeTogether(slices.Collect(maps.Values(traps))...)
		return nil
	}
	if !p.cues.await(q, during) {
		q.what = "rest"
		_ = q.act(pick(p.rng, members))
	}
	down = slices.Sorted(maps.Keys(traps))
	for _, i := range down {
		traps[i].Await(0)
	}
	p.note("    members %v crash (%s) at %s", down, survivalNames[how], q.what)
	return down
}

func (p *program) disksOf(members []int) map[*simfs.FS]int {
	disks := map[*simfs.FS]int{}
	for _, i := range members {
		disks[p.c.Member(i).FS] = i
	}
	return disks
}

// stir begins a burst, and sometimes a change that takes several nodes and files.
func (p *program) stir() {
	p.bursts.begin()
	switch n := p.rng.IntN(10); {
	case n == 0:
		p.transfer()
	case n == 1 && len(p.members(p.any)) > 3:
		p.move()
	case n == 2 && len(p.topics) < 4:
		p.createTopic()
	case n == 3 && len(p.topics) > 0:
		p.deleteTopic()
	case n == 4 && p.hasTrial():
		p.resize()
	}
}

// failFileOperation fails one file operation of a member, lets the node go on as it can, and
// restarts it.
func (p *program) failFileOperation() {
	var i int
	q := &cue{class: atFile, skip: preferRare, disks: p.disksOf(p.members(p.well))}
	q.act = func(member int) error {
		i = member
		return syscall.EIO
	}
	p.beginBurst()
	if !p.cues.await(q, p.stir) {
		return
	}
	p.c.Sleep(shortOrLong(p.rng) / 10)
	p.note("    %s fails at %s, and is %v", p.name(i), q.what, p.c.Node(i).Readiness())
	// A directory whose sync has failed stays so until the machine restarts.
	killed := p.rng.IntN(3) > 0 && !strings.HasPrefix(q.what, operationNames[simfs.OpSyncDir])
	if killed {
		p.note("    it is killed")
		p.c.Kill(i)
		p.start(i)
		p.c.Sleep(shortOrLong(p.rng) / 10)
	}
	if !killed || p.rng.IntN(2) == 0 {
		p.note("    it loses power")
		p.c.PowerLoss(i)
		p.start(i)
	}
	p.c.Sleep(time.Second + shortOrLong(p.rng)/30)
}
