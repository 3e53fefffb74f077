//go:build integration

package e2e

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/transport"
)

// callFilter rejects one method's calls from selected nodes at the receiver, and passes everything
// else.
type callFilter struct {
	method string

	mu      sync.Mutex
	silent  []string // names
	refused int      // calls
}

func (d *callFilter) to(names ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.silent = names
}

func (d *callFilter) config(cfg *stele.Config) { cfg.Transport = filteredTransport{cfg.Transport, d} }

type filteredTransport struct {
	transport.Transport
	filter *callFilter
}

func (t filteredTransport) Start(id transport.Identity, h transport.Handler) error {
	return t.Transport.Start(id, filteredHandler{h, t.filter})
}

type filteredHandler struct {
	transport.Handler
	filter *callFilter
}

func (h filteredHandler) HandleCall(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	h.filter.mu.Lock()
	refused := method == h.filter.method && slices.Contains(h.filter.silent, from.Name)
	if refused {
		h.filter.refused++
	}
	h.filter.mu.Unlock()
	if refused {
		return nil, errors.New("not heard")
	}
	return h.Handler.HandleCall(ctx, from, method, req)
}

// A leader that gets no heartbeats from a majority of the voters marks none of them dead. It
// reports that once per episode, and a gauge counts them. An unresponsive learner is still
// marked.
//
// Property: H5
func TestALeaderThatIsDeafMarksNoVoter(t *testing.T) {
	longtest.Skip(t)
	heard := &callFilter{method: membership.MethodHeartbeat}
	told := &memberEventLog{
		changes: map[string]map[string][]stele.MemberChangeKind{}, notices: map[stele.NoticeKind][]stele.MembershipNotice{},
		told: map[string]int{}, moves: map[stele.MovePhase]int{},
	}
	registry := prometheus.NewRegistry()
	config := func(cfg *stele.Config) {
		heard.config(cfg)
		cfg.Events, cfg.Metrics = told.events(cfg.Name), registry
	}
	testcluster.Run(t, testcluster.Options{Nodes: 5, Seed: 105, Config: config}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Start(c.Add())
		c.WaitReady()
		c.Eventually(func() bool { return seat(c, 0, 5) == stele.SeatLearner }, "it stands by")
		leader := c.MetadataLeader()
		var voters []string
		for i := range 5 {
			require.Equal(t, stele.SeatVoter, seat(c, leader, i))
			if i != leader {
				voters = append(voters, c.Member(i).Name)
			}
		}
		for streak := range 2 {
			heard.to(voters[:1+streak]...)
			c.Sleep(5 * time.Second) // their last heartbeats are one apart: nodes do not beat in step
			heard.to(voters[:3]...)
			if streak == 0 {
				c.PowerLoss(5)
			}
			c.Eventually(func() bool { return len(told.noticed(stele.NoticeSpared)) > streak }, "it is told")
			c.Sleep(5 * time.Second) // one of them may have been heard a heartbeat later than the others
			require.EqualValues(t, 3, gathered(t, registry, "stele_members_spared"), "and shown")
			if streak == 0 {
				c.Eventually(func() bool { return slices.Equal(deadAt(c, leader), []string{c.Member(5).Name}) }, "who has no vote is marked")
			}
			dead := deadAt(c, leader)
			require.Subset(t, []string{c.Member(5).Name}, dead, "no voter")
			for range 10 {
				c.Sleep(2 * time.Second)
				require.Equal(t, dead, deadAt(c, leader), "nobody else, ever")
			}
			require.Equal(t, leader, c.MetadataLeader(), "raft goes on")
			require.Len(t, told.noticed(stele.NoticeSpared), streak+1, "once")
			require.Contains(t, told.noticed(stele.NoticeSpared)[streak].Reason, "2 of 5 voters are responsive")
			mustCreate(c, leader, []string{"first", "second"}[streak], 1)
			heard.to()
			c.Sleep(10 * time.Second)
			require.Zero(t, gathered(t, registry, "stele_members_spared"), "it hears again")
			if streak == 0 {
				c.Start(5)
				c.Eventually(func() bool { return len(deadAt(c, leader)) == 0 }, "a heartbeat ends it")
			}
		}
		heard.mu.Lock()
		defer heard.mu.Unlock()
		require.Positive(t, heard.refused)
	})
}
