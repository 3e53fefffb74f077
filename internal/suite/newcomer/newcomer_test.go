//go:build integration

package newcomer

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/aged"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

func TestMain(m *testing.M) { testmain.Run(m) }

const (
	trouble      = 15 * time.Second // how long a first start is slow or fails
	restartDelay = 10 * time.Second // of a program that has returned, and of a node that was killed
	// runTime outlasts the trouble, a restart, and the default lease of the jobs that a failed run has left.
	runTime = 55 * time.Second
)

// A start is how the programs fare at first.
type start struct {
	name    string
	blocks  bool // their output waits until the trouble is over
	fails   bool // their output panics until the trouble is over
	restart bool // their node is killed while they handle their first record
}

var starts = []start{
	{name: "quick"},
	{name: "slow", blocks: true},
	{name: "failing", fails: true},
	{name: "restart", blocks: true, restart: true},
}

// A setting is a cluster, and the programs that share it. They run on the member that was replaced, or on a client.
type setting struct {
	members  int
	onClient bool
	programs []program
	holds    bool // the programs keep the records of all topics from expiring
}

func TestOnAMember(t *testing.T) { setting{members: 3, programs: readers}.tryStarts(t) }

func TestOnASingleNode(t *testing.T) { setting{members: 1, programs: readers}.tryStarts(t) }

func TestOnAClient(t *testing.T) {
	longtest.Skip(t)
	setting{members: 3, onClient: true, programs: readers}.tryStarts(t)
}

// Some partitions then have no replica on the programs' node.
func TestOnOneOfFiveMembers(t *testing.T) {
	longtest.Skip(t)
	setting{members: 5, programs: readers}.tryStarts(t)
}

func TestABackup(t *testing.T) {
	longtest.Skip(t)
	setting{members: 3, programs: backups, holds: true}.tryStarts(t)
}

func (s setting) tryStarts(t *testing.T) {
	longtest.SkipSlow(t)

	for _, start := range starts {
		t.Run(start.name, func(t *testing.T) {
			feature.Run(t, s.members, func(f *feature.Fixture) { s.try(f, start) })
		})
	}
}

func (s setting) try(f *feature.Fixture, start start) {
	past := aged.Live(f, f.Cluster, aged.Config{Topics: []aged.Topic{
		{Name: "orders", Partitions: 4},
		{Name: "emails"},
		{Name: "greetings"},
	}})
	f.Allow(10 * time.Minute)
	for _, topic := range []string{"billing-failed", "emails-failed", "invoices", "shipments"} {
		f.Create(topic, stele.TopicConfig{})
	}

	member := f.Len() - 1
	open := func() *stele.Node {
		if s.onClient {
			return f.Connect()
		}
		return f.Node(member)
	}

	began := time.Now()
	h := newHost(f, s.programs, start, began.Add(trouble))
	h.start(open())

	if start.restart {
		time.Sleep(3 * time.Second)
		h.kill()
		time.Sleep(restartDelay)
		if !s.onClient {
			f.Restart(member)
			f.WaitReady(member)
		}
		h.start(open())
	}

	time.Sleep(time.Until(began.Add(runTime)))
	h.stop()

	// A program that reads to the end has paused since.
	due := time.Now().Add(-restartDelay - 2*time.Second)
	for i, p := range s.programs {
		unhandled := slices.DeleteFunc(owed(f, p, due), h.nodes[i].console.hasHandled)
		assert.Empty(f, unhandled, "%s has not handled these", p.name)
	}

	assert.Empty(f, f.Read("billing-failed"))
	assert.Empty(f, f.Read("emails-failed"))

	// After a crash, a backup's hold lasts for five minutes, and no record expires.
	if !s.holds || !start.restart {
		past.RequireExpiring()
	}
}

// owed returns what a program must have handled: each record that its topic still has, and that was written before due.
func owed(f *feature.Fixture, p program, due time.Time) (names []string) {
	if p.topic == "" {
		return slices.Clone(p.prints)
	}

	for _, record := range f.Read(p.topic) {
		if record.Timestamp.Before(due) && (p.only == nil || slices.Contains(p.only, record.Partition)) {
			names = append(names, item.FindString(string(record.Value)))
		}
	}
	require.NotEmpty(f, names, p.name)
	return names
}
