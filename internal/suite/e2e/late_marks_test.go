//go:build integration

package e2e

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/transport"
)

// lateProposers holds up the metadata proposals of the first two members that forward any.
type lateProposers struct {
	by time.Duration

	mu    sync.Mutex
	until map[string]time.Time // by address
}

func (l *lateProposers) remaining(addr string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, late := l.until[addr]; !late && len(l.until) < 2 {
		l.until[addr] = time.Now().Add(l.by)
	}
	return time.Until(l.until[addr])
}

type lateProposer struct {
	transport.Transport
	all *lateProposers
}

func (p lateProposer) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if method == metastore.MethodPropose && !testcluster.SleepIn(ctx, max(p.all.remaining(p.Addr()), 0)) {
		return nil, transport.ErrUnreachable
	}
	return p.Transport.Call(ctx, to, method, req)
}

// Initial members mark themselves disposable after the cluster has formed. Until then they look like fixed nodes.
func TestLateDisposableMarksCostNoVotes(t *testing.T) {
	for _, c := range []struct {
		fixed  int
		late   time.Duration
		voters int
	}{
		{0, 500 * time.Millisecond, 5},
		{0, 3 * time.Second, 5},
		{0, 55 * time.Second, 5},
		{1, 3 * time.Second, 5},
		{2, 3 * time.Second, 3}, // real fixed nodes still get the majority
	} {
		t.Run(fmt.Sprintf("%d fixed, %v late", c.fixed, c.late), func(t *testing.T) {
			longtest.SkipSlow(t)
			if c.late != 3*time.Second {
				longtest.Skip(t)
			}

			late := &lateProposers{by: c.late, until: map[string]time.Time{}}
			configure := func(cfg *stele.Config) {
				cfg.Disposable = cfg.Name > fmt.Sprint("node-", c.fixed)
				if cfg.Disposable {
					cfg.Transport = lateProposer{cfg.Transport, late}
				}
			}

			testcluster.Run(t, testcluster.Options{Nodes: 5, Config: configure, NoMetadataHashes: true}, func(cluster *testcluster.Cluster) {
				cluster.StartAll()
				cluster.Sleep(c.late + 20*time.Second)

				var voters, fixedVoters int
				for _, m := range cluster.Node(0).Members() {
					if m.Seat != stele.SeatVoter {
						continue
					}
					voters++
					if !m.Liveness.Disposable {
						fixedVoters++
					}
				}
				require.Len(cluster.T, late.until, 2)
				require.Equal(cluster.T, c.voters, voters)
				require.Equal(cluster.T, c.fixed, fixedVoters)
			})
		})
	}
}
