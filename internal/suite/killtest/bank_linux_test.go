//go:build integration

package killtest

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/rpc"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/bank"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

var (
	bankRounds = flag.Int("bank.rounds", 4, "rounds of four kills in TestBankUnderKills")
	bankFlaw   bank.Flaw
)

func init() {
	flag.Var(&bankFlaw, "bank.flaw", "a mistake that TestBankUnderKills must find: second-call or plain-handlers")
}

// writersPerNode is enough for a kill to find commits under way.
const writersPerNode = 4

// Keys, events, jobs and timers are committed together, and the books must balance. Nodes are killed at random
// and between a handler's commit and its acknowledgement, and one loses its disk.
func TestBankUnderKills(t *testing.T) {
	longtest.Skip(t)
	c := &bankCluster{cluster: newCluster(t)}
	c.open(0, 1, 2)

	for round := range *bankRounds {
		c.killAfterCommit(rand.N(len(c.nodes)), bank.Jobs)
		c.killAtRandom(1)
		c.killAfterCommit(rand.N(len(c.nodes)), []string{bank.Events, bank.Timers}[round%2])
		c.killAtRandom(2 + round%2)

		if round == *bankRounds/2 {
			c.replaceDisk(rand.N(len(c.nodes)))
		}
	}
	c.awaitTransfers()
	c.stopWriters()

	// Each node has its own copy of the store.
	var report *bank.Report
	for i := range c.nodes {
		report = c.transfers.Audit(c.read(i), func(time.Time) bool { return true })
		if !assert.NoError(t, report.Err(), "the books of node %d", i) {
			break
		}
	}

	t.Log(report)
	require.Positive(t, report.UnknownWhole+report.UnknownAbsent, "transfers that a kill has interrupted")
	require.Positive(t, report.Fired, "timers that have fired")
	require.Positive(t, report.CanceledInTime, "timers that were canceled in time")
	c.checkRedeliveries()
}

type bankCluster struct {
	*cluster
	transfers bank.History
	ids       atomic.Int64
	stopped   atomic.Bool // the writers
}

// open starts nodes and their writers.
func (c *bankCluster) open(nodes ...int) {
	c.launch(nodes, func(p *process) *rpc.Call { return p.Go("BankNode.Open", bankFlaw, nil, nil) })
	for _, i := range nodes {
		p := c.nodes[i]
		for range writersPerNode {
			p.workers.Go(func() { c.write(p) })
		}
	}
}

// write makes transfers through p until p dies or the writers are stopped.
func (c *bankCluster) write(p *process) {
	rng := rand.New(rand.NewPCG(rand.Uint64(), 0))
	for ; !c.stopped.Load(); time.Sleep(rand.N(100 * time.Millisecond)) {
		a := c.transfers.Begin(rng, fmt.Sprint(c.ids.Add(1)))

		// Some calls run out of time at a random step of their commit.
		call := TransferCall{a.Transfer, 20 * time.Second}
		if rng.IntN(10) == 0 {
			call.Within = rand.N(30 * time.Millisecond)
		}

		var result TransferResult
		if p.Call("BankNode.Transfer", call, &result) != nil {
			return // the outcome stays unknown
		}
		c.transfers.End(a, result.Outcome, result.Revision)
	}
}

func (c *bankCluster) stopWriters() {
	c.stopped.Store(true)
	for _, p := range c.nodes {
		p.workers.Wait()
	}
}

// awaitTransfers waits for a random amount of progress, so that the next fault comes under load.
func (c *bankCluster) awaitTransfers() {
	goal := c.transfers.Count(bank.Acknowledged) + 50 + rand.N(150)
	c.await("transfers are acknowledged", func() bool { return c.transfers.Count(bank.Acknowledged) >= goal })
}

// killAtRandom kills some nodes together, and starts them again. Without one, the others go on meanwhile.
func (c *bankCluster) killAtRandom(count int) {
	nodes := rand.Perm(len(c.nodes))[:count]
	c.awaitTransfers()
	c.kill(nodes...)

	if count == 1 {
		c.awaitTransfers()
	}
	c.open(nodes...)
}

// killAfterCommit has a node killed between a handler's commit and its acknowledgement, and starts it again.
func (c *bankCluster) killAfterCommit(i int, topic string) {
	c.awaitTransfers()
	require.Error(c.t, c.finish(c.nodes[i].Go("BankNode.DieAfterCommit", topic, nil, nil)))
	c.kill(i)
	c.open(i)
}

func (c *bankCluster) replaceDisk(i int) {
	c.awaitTransfers()
	c.kill(i)
	require.NoError(c.t, os.RemoveAll(filepath.Join(c.dir, c.peers[i].Name)))

	c.open(i)
	c.awaitCall(i, "BankNode.InSync", nil)
}

func (c *bankCluster) read(i int) *bank.Books {
	books := new(bank.Books)
	c.awaitCall(i, "BankNode.Read", books)
	return books
}

// checkRedeliveries checks that each kill after a commit has happened, and has made its record come again.
func (c *bankCluster) checkRedeliveries() {
	text, err := os.ReadFile(filepath.Join(c.dir, deliveriesFile))
	require.NoError(c.t, err)

	killed := map[bank.Delivery]bool{}
	passed := map[bank.Delivery]int{}
	repeats := 0
	for line := range strings.Lines(string(text)) {
		var fate string
		var d bank.Delivery
		if _, err := fmt.Sscanln(line, &fate, &d.Topic, &d.ID, &d.Repeated); err != nil {
			continue // a kill can cut a write short
		}

		if d.Repeated {
			repeats++
		}
		d.Repeated = false
		if fate == deliveryKilled {
			killed[d] = true
		} else {
			passed[d]++
		}
	}

	c.t.Logf("%d handlers were killed after their commit; %d deliveries found their work done", len(killed), repeats)
	require.GreaterOrEqual(c.t, len(killed), 2**bankRounds, "kills between a commit and its acknowledgement")
	require.Positive(c.t, repeats, "deliveries that found their work done")
	for d := range killed {
		require.Positive(c.t, passed[d], "further deliveries of %+v", d)
	}
}
