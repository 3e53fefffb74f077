//go:build integration

package killtest

import (
	"bytes"
	"encoding/json"
	"flag"
	"math/rand/v2"
	"net/rpc"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/mailer"
)

var (
	mailerRounds = flag.Int("mailer.rounds", 3, "rounds of three kills in TestMailerUnderKills")
	mailerFlaw   mailer.Flaw
)

func init() {
	flag.Var(&mailerFlaw, "mailer.flaw", "a setting whose absence TestMailerUnderKills must find, such as order or rate")
}

// A queue keeps its order, its limits and its jobs while its leader and other nodes are killed, and one loses its disk.
func TestMailerUnderKills(t *testing.T) {
	longtest.Skip(t)
	c := &mailerCluster{cluster: newCluster(t), cfg: mailer.Config{Speed: 6, Visibility: time.Second, Flaw: mailerFlaw}}
	c.open(0, 1, 2)

	for round := range *mailerRounds {
		c.restart(c.leader())
		c.restart(rand.N(len(c.nodes)))
		c.restart(rand.Perm(len(c.nodes))[:2+round%2]...)

		if round == *mailerRounds/2 {
			c.replaceDisk(c.leader())
		}
	}
	c.awaitDeliveries()
	for i := range c.nodes {
		c.awaitCall(i, "MailerNode.StopWriters", nil)
	}

	books := new(mailer.Books)
	c.awaitCall(0, "MailerNode.Read", books)
	report := mailer.Audit(c.cfg, c.events(), books)
	t.Log(report)
	require.NoError(t, report.Err())
	require.Positive(t, report.Successors, "jobs that have waited for their key")
	require.Greater(t, report.TenantLeases, 1, "leases of a tenant at once")
}

type mailerCluster struct {
	*cluster
	cfg mailer.Config
}

func (c *mailerCluster) open(nodes ...int) {
	c.launch(nodes, func(p *process) *rpc.Call { return p.Go("MailerNode.Open", c.cfg, nil, nil) })
}

// leader waits for a node that leads the queue's partition.
func (c *mailerCluster) leader() (i int) {
	c.await("the queue has a leader", func() (leads bool) {
		i = (i + 1) % len(c.nodes)
		c.awaitCall(i, "MailerNode.Leads", &leads)
		return leads
	})
	return i
}

// restart kills some nodes together, and starts them again. Without one, the others go on meanwhile.
func (c *mailerCluster) restart(nodes ...int) {
	c.awaitDeliveries()
	c.kill(nodes...)

	if len(nodes) == 1 {
		c.awaitDeliveries()
	}
	c.open(nodes...)
}

func (c *mailerCluster) replaceDisk(i int) {
	c.awaitDeliveries()
	c.kill(i)
	require.NoError(c.t, os.RemoveAll(filepath.Join(c.dir, c.peers[i].Name)))

	c.open(i)
	c.awaitCall(i, "MailerNode.InSync", nil)
}

// awaitDeliveries waits for a random amount of progress, so that the next fault comes under load.
func (c *mailerCluster) awaitDeliveries() {
	count := func() int { return bytes.Count(c.eventsText(), []byte(`"`+mailer.Started+`"`)) }
	goal := count() + 10 + rand.N(30)
	c.await("jobs are delivered", func() bool { return count() >= goal })
}

func (c *mailerCluster) eventsText() []byte {
	text, err := os.ReadFile(filepath.Join(c.dir, eventsFile))
	require.NoError(c.t, err)
	return text
}

func (c *mailerCluster) events() (all []mailer.Event) {
	for line := range bytes.Lines(c.eventsText()) {
		var e mailer.Event
		if json.Unmarshal(line, &e) == nil { // a kill can cut a write short
			all = append(all, e)
		}
	}
	return all
}
