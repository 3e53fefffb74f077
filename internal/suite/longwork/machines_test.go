//go:build integration

package longwork

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/state"
)

// These operations use a state machine of the program, whose code can be slow. The library's stores have the same engine.
var machines = []operation{
	{"snapshot", setup{length: 2 * time.Minute}, snapshotting},
	{"machine restore", setup{length: time.Minute}, restoringMachine},
	{"Load", setup{length: time.Minute}, loading},
}

const (
	// stateBytes gives a snapshot several chunks.
	stateBytes  = 2 << 20
	machineName = "tally"
)

var machineConfig = state.Config{SnapshotBytes: 16 << 10}

// A tally counts its commands. Its state begins with a large part that no command changes.
type tally struct {
	fixed []byte
	count int

	// These wrap the streams of its snapshots, unless they are nil.
	writing, reading func(io.Reader) io.Reader
}

func (m *tally) Apply(state.Entry) (int, error) {
	m.count++
	return m.count, nil
}

func (m *tally) Snapshot() (io.WriterTo, error) {
	var r io.Reader = bytes.NewReader(append(binary.BigEndian.AppendUint64(nil, uint64(m.count)), m.fixed...))
	if m.writing != nil {
		r = m.writing(r)
	}
	return bufio.NewReader(r), nil
}

func (m *tally) Restore(r io.Reader) error {
	if m.reading != nil {
		r = m.reading(r)
	}

	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	m.count = int(binary.BigEndian.Uint64(data))
	m.fixed = data[8:]
	return nil
}

// A proposer is a quick copy of the machine, on the client.
type proposer struct {
	*cluster
	*state.Replica[int]
	fixed []byte
	count int // of the acknowledged commands
}

func (c *cluster) newProposer(m *tally, cfg state.Config) *proposer {
	return &proposer{
		cluster: c,
		Replica: must(state.Open(c.call(), c.app, machineName, m, cfg))(c),
		fixed:   bytes.Repeat(noise(64), stateBytes/64),
	}
}

func (p *proposer) propose(size int) {
	must(p.Propose(p.call(), make([]byte, size)))(p.cluster)
	p.count++
}

// requireState checks a copy of the machine.
func (p *proposer) requireState(r *state.Replica[int], m *tally) {
	var count int
	var same bool
	require.NoError(p.t, r.Read(p.call(), func() {
		count = m.count
		same = bytes.Equal(p.fixed, m.fixed)
	}))

	require.Equal(p.t, p.count, count)
	require.True(p.t, same, "the loaded state differs")
}

// requireNewCopy checks a copy that begins with the latest snapshot.
func (p *proposer) requireNewCopy() {
	m := new(tally)
	p.requireState(must(state.Open(p.call(), p.Connect(), machineName, m, neverSnapshots))(p.cluster), m)
}

var neverSnapshots = state.Config{SnapshotBytes: 1 << 40}

func (c *cluster) slowState(r io.Reader) io.Reader { return c.slowReader(r, stateBytes) }

// snapshotting makes a snapshot due, which one of the members must write.
func snapshotting(c *cluster) work {
	p := c.newProposer(new(tally), neverSnapshots)
	require.NoError(c.t, p.Load(c.call(), (&tally{fixed: p.fixed}).Snapshot))

	// The log is trimmed to the snapshot before the last, and so only once the next one is complete.
	p.propose(1)
	require.NoError(c.t, p.Snapshot(c.call()))
	start := must(c.app.Offsets(c.call(), p.Topic()))(c)[0].Start

	c.onEachMember(func(member int) {
		must(state.Open(c.call(), c.Node(member), machineName, &tally{writing: c.slowState}, machineConfig))(c)
	})
	p.propose(stateBytes + 1<<10)

	return work{
		run: func(ctx context.Context) error {
			return c.until(ctx, func() bool {
				ranges, err := c.app.Offsets(ctx, p.Topic())
				return err == nil && ranges[0].Start > start
			})
		},
		check: p.requireNewCopy,
		write: func(int) { p.propose(recordBytes) },
	}
}

// restoringMachine opens a slow copy, while the proposer's snapshots would trim the log.
func restoringMachine(c *cluster) work {
	p := c.newProposer(new(tally), machineConfig)
	require.NoError(c.t, p.Load(c.call(), (&tally{fixed: p.fixed}).Snapshot))
	p.propose(1)
	require.NoError(c.t, p.Snapshot(c.call()))

	node := c.Connect()
	m := &tally{reading: c.slowState}
	var replica *state.Replica[int]

	return work{
		run: func(ctx context.Context) (err error) {
			replica, err = state.Open(ctx, node, machineName, m, neverSnapshots)
			return err
		},
		check: func() { p.requireState(replica, m) },
		write: func(int) { p.propose(stateBytes / 5) },
	}
}

// loading has no steady writes to its machine, which must be empty.
func loading(c *cluster) work {
	p := c.newProposer(new(tally), machineConfig)
	old := &tally{
		fixed:   p.fixed,
		writing: c.slowState,
	}

	return work{
		run:   func(ctx context.Context) error { return p.Load(ctx, old.Snapshot) },
		check: p.requireNewCopy,
	}
}
