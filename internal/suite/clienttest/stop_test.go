//go:build integration

package clienttest

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

// requireNoStall calls stop while nodes write to the three partitions of "orders" and to a store.
func requireNoStall(t testing.TB, stop func(), nodes ...*stele.Node) {
	ctx := t.Context()
	calls := map[string]func() error{}
	for _, n := range nodes {
		producer := must(n.NewProducer(stele.ProducerConfig{}))
		for p := range uint32(3) {
			calls[fmt.Sprint(n.Name(), " Produce ", p)] = func() error {
				return errOf(producer.ProduceTo(ctx, "orders", p, record("a")))
			}
		}
		store := must(kv.Open(ctx, n, "app", kv.Config{}))
		calls[n.Name()+" Put"] = func() error { return errOf(store.Put(ctx, "k", []byte("v"))) }
	}
	for _, call := range calls {
		require.NoError(t, call())
	}

	var writers sync.WaitGroup
	var done atomic.Bool
	for name, call := range calls {
		writers.Go(func() {
			var longest time.Duration
			for ; !done.Load(); time.Sleep(30 * time.Millisecond) {
				began := time.Now()
				assert.NoError(t, call(), name)
				longest = max(longest, time.Since(began))
			}
			t.Log(name, longest)
			assert.Less(t, longest, 250*time.Millisecond, name)
		})
	}

	time.Sleep(100 * time.Millisecond)
	stop()
	time.Sleep(time.Second)
	done.Store(true)
	writers.Wait()
}

func TestAStoppedNodeWhoseAddressVanishesStallsNoWriter(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("orders", stele.TopicConfig{Partitions: 3})
		must(kv.Open(f.Ctx, f.Node(0), "app", kv.Config{}))
		observer := f.Node(f.Add())
		client := f.Connect()

		for victim := range 3 {
			time.Sleep(12 * time.Second) // the watches are renewed meanwhile
			require.Empty(f, client.Readiness().Reason, "a node that has restarted is used again")
			requireNoStall(f, func() {
				f.Stop(victim)
				f.Partition(victim)
				f.CutClient(client, victim)
			}, client, observer)

			f.Heal()
			f.Restart(victim)
		}
	}, func(cfg *stele.Config) {
		cfg.NoRebalance = true
		cfg.Observer = cfg.Name == "node-3"
	})
}

func TestAStopIsAnnouncedOverTCP(t *testing.T) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		var network pipenet.Network
		for i := range 3 {
			c.StartWith(i, func(cfg *stele.Config) {
				cfg.Transport = nil
				cfg.Listener = network.Listen(c.Member(i).Addr)
				cfg.Dialer = network.Dial
			})
		}
		c.WaitReady()
		c.MustCreate(0, "orders", 3)

		var vanished atomic.Bool
		dial := func(ctx context.Context, kind, addr string) (net.Conn, error) {
			if vanished.Load() && addr == c.Member(0).Addr {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return network.DialFrom("client")(ctx, kind, addr)
		}
		network.SetLink("client", pipenet.Link{Delay: time.Millisecond})
		client := must(stele.Connect(c.T.Context(), stele.ClientConfig{Cluster: "test", Addrs: []string{c.Member(0).Addr}, Dialer: dial}))
		defer client.Abort()

		requireNoStall(c.T, func() {
			vanished.Store(true)
			c.Close(0)
		}, client)
	})
}

func TestAFrozenClientHardlyDelaysAStop(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		client := f.Connect()
		time.Sleep(time.Second)
		f.CutClient(client)

		began := time.Now()
		f.Stop(0)
		require.Equal(f, 50*time.Millisecond, time.Since(began))
	})
}
