package kv_test

import (
	"context"
	"fmt"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/transport"
)

// links are the connections of all members.
type links struct {
	asked  atomic.Int64           // requests to the copies of stores on other nodes
	narrow atomic.Pointer[string] // the address that only small frames reach
}

type link struct {
	transport.Transport
	*links
}

func (l link) Send(to string, class transport.Class, frame []byte) {
	if narrow := l.narrow.Load(); narrow == nil || *narrow != to || len(frame) < 8<<10 {
		l.Transport.Send(to, class, frame)
	}
}

func (l link) Call(ctx context.Context, to, method string, request []byte) ([]byte, error) {
	if method == "topic.request" && strings.Contains(string(debug.Stack()), "stores.(*Handle)") {
		l.asked.Add(1)
	}
	return l.Transport.Call(ctx, to, method, request)
}

func withLinks(t *testing.T, test func(*testcluster.Cluster, *links)) {
	all := new(links)
	configure := func(c *stele.Config) { c.NoRebalance, c.Transport = true, link{c.Transport, all} }
	testcluster.Run(t, testcluster.Options{Config: configure, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		test(c, all)
	})
}

func TestCopiesThatAreStartingMarkNoneAsSlow(t *testing.T) {
	for first := 1; first <= 2; first++ { // for one of them, the caller tries both others before it
		withLinks(t, func(c *testcluster.Cluster, all *links) {
			started := make(chan struct{})
			for _, late := range []int{0, 3 - first} {
				c.Member(late).FS.SetHook(func(op simfs.Op) error {
					if strings.HasPrefix(op.Path, "/"+stateDir) {
						<-started
					}
					return nil
				})
			}
			s := open(c.T, c.Node(0), kv.Config{})
			c.Eventually(func() bool { return statusOf(c.Node(first)).Serving }, "one copy serves")
			s.put("a", "1")
			close(started)
			c.Eventually(func() bool { return statusOf(c.Node(0)).Serving }, "the local copy serves")
			require.NotZero(c.T, all.asked.Swap(0))
			for range 20 {
				s.put("a", "2")
				require.NoError(c.T, errOf(s.Get(s.ctx, "a")))
			}
			require.Zero(c.T, all.asked.Load())
		})
	}
}

func TestAMemberThatIsCatchingUpFailsNoShortCall(t *testing.T) {
	withLinks(t, func(c *testcluster.Cluster, all *links) {
		s := open(c.T, c.Node(0), kv.Config{})
		c.Close(2)
		s.put("backlog", strings.Repeat("x", 64<<10))
		all.narrow.Store(&c.Member(2).Addr)
		c.Start(2)
		c.WaitReady()
		c.Eventually(func() bool { return statusOf(c.Node(2)).Serving }, "the copy has read the log from other nodes")

		returned, f := open(c.T, c.Node(2), kv.Config{}), feature.On(c.T, c.Node(2))
		var failed, delayed int
		calls := func() {
			for i := range 40 {
				s.put("a", fmt.Sprint(i))
				began := time.Now()
				e, err := returned.Get(f.Within(450*time.Millisecond), "a")
				if err != nil || string(e.Value) != fmt.Sprint(i) {
					failed++
				}
				if time.Since(began) > 100*time.Millisecond {
					delayed++
				}
				if errOf(returned.Put(f.Within(450*time.Millisecond), "b", nil)) != nil {
					failed++
				}
			}
		}
		calls()
		require.Zero(c.T, failed)
		require.Equal(c.T, 1, delayed, "only the first call waits for the local copy")

		all.narrow.Store(nil)
		require.NoError(c.T, c.Node(2).WaitInSync(f.Ctx))
		c.Sleep(time.Second)
		all.asked.Store(0)
		calls()
		require.Zero(c.T, failed)
		require.Zero(c.T, all.asked.Load(), "the local copy is used again")
	})
}

func TestADistantQuorumDoesNotCostTheLocalCopyItsPlace(t *testing.T) {
	withLinks(t, func(c *testcluster.Cluster, all *links) {
		s, f := open(c.T, c.Node(0), kv.Config{}), feature.On(c.T, c.Node(0))
		s.put("a", "1")
		c.Eventually(func() bool { return statusOf(c.Node(0)).Serving }, "the local copy serves")
		c.Net.SetFaults(transport.Faults{MinLatency: 100 * time.Millisecond, MaxLatency: 100 * time.Millisecond})
		for range 5 { // a round takes longer than the head start of these calls
			f.OK(s.Get(f.Within(500*time.Millisecond), "a"))
			c.Sleep(time.Second)
		}
		all.asked.Store(0)
		f.OK(s.Get(f.Ctx, "a"))
		require.Zero(c.T, all.asked.Load())
	})
}
