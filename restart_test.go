package stele_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

// The default timing of raft.
const (
	defaultHeartbeat = 100 * time.Millisecond
	defaultElection  = 500 * time.Millisecond
)

// A restartRig is a cluster of three nodes whose links have a delay, so that each round trip counts.
type restartRig struct {
	*startRig
	random *rand.Rand
	grown  bool // the first node began alone, and the others joined it
}

// forSeeds runs f in virtual time for several seeds, each with a cluster that has the topic "orders".
func forSeeds(t *testing.T, grown bool, f func(*testing.T, *restartRig)) {
	for seed := uint64(1); seed <= longtest.Sizes[uint64](1, 6, 16); seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				r := &restartRig{
					startRig: newStartRig(t, 3),
					random:   rand.New(rand.NewPCG(seed, 0)),
					grown:    grown,
				}
				r.form()
				f(t, r)
			})
		})
	}
}

func (r *restartRig) form() {
	for i := range r.peers {
		r.peers[i].Name = fmt.Sprint("node-", i+1) // a single node is named node-1
	}

	for i, peer := range r.peers {
		r.network.SetLink(peer.Addr, pipenet.Link{Delay: 250 * time.Microsecond})
		r.start(i)
		if r.grown && i == 0 {
			r.declare()
		}
	}
	r.declare()

	var waits errgroup.Group
	for _, node := range r.nodes {
		waits.Go(func() error { return node.WaitInSync(r.t.Context()) })
	}
	require.NoError(r.t, waits.Wait())
}

func (r *restartRig) declare() {
	_, err := r.nodes[0].EnsureTopic(r.t.Context(), "orders", stele.TopicConfig{Partitions: 3})
	require.NoError(r.t, err)
}

func (r *restartRig) start(i int) {
	r.open(i, func(cfg *stele.Config) {
		cfg.Dialer = r.network.DialFrom(r.peers[i].Addr)
		if !r.grown {
			return
		}

		cfg.InitialMembers = nil
		if i == 0 {
			cfg.Name = ""
		} else {
			cfg.Join = []string{r.peers[0].Addr}
		}
	})
}

// crash ends a node, and loses what it has not synced.
func (r *restartRig) crash(i int) {
	image := r.disks[i].Crash(simfs.Strict)
	r.nodes[i].Abort()
	r.disks[i] = image
}

// idle lets the leaderships settle, and shifts what follows against the nodes' timers.
func (r *restartRig) idle() {
	virtual.Sleep(2*time.Second + time.Duration(r.random.Int64N(int64(time.Second))))
}

// writePartitions writes to each partition of "orders" through a node.
func (r *restartRig) writePartitions(via int) {
	producer, err := r.nodes[via].NewProducer(stele.ProducerConfig{})
	require.NoError(r.t, err)
	for partition := range uint32(3) {
		_, err := producer.ProduceTo(r.t.Context(), "orders", partition, stele.Record{Value: []byte("x")})
		require.NoError(r.t, err)
	}
	require.NoError(r.t, producer.Close(r.t.Context()))
}

// leaderOf returns the node that leads partition 0 of a topic.
func (r *restartRig) leaderOf(topic string) int {
	leads := func(p stele.PartitionStatus) bool { return p.Topic == topic && p.Partition == 0 && p.Role.IsLeader() }
	i := slices.IndexFunc(r.nodes, func(n *stele.Node) bool { return slices.ContainsFunc(n.Status().Partitions, leads) })
	require.GreaterOrEqual(r.t, i, 0, "no leader")
	return i
}

func TestAllNodesRestartWithoutAnElectionTimeout(t *testing.T) {
	stops := map[string]func(*restartRig){
		"stop": func(r *restartRig) { r.stopAll() },
		"crash": func(r *restartRig) {
			for i := range r.nodes {
				r.crash(i)
			}
		},
	}

	for _, grown := range []bool{false, true} {
		for name, stop := range stops {
			t.Run(fmt.Sprintf("%s, grown %t", name, grown), func(t *testing.T) {
				forSeeds(t, grown, func(t *testing.T, r *restartRig) {
					r.idle()
					stop(r)

					began := time.Now()
					for _, i := range r.random.Perm(len(r.nodes)) {
						r.start(i)
					}
					r.writePartitions(r.random.IntN(len(r.nodes)))

					// It takes about twenty round trips. An append that is dropped is sent again after a heartbeat.
					require.Less(t, time.Since(began), 40*time.Millisecond+defaultHeartbeat)
				})
			})
		}
	}
}

func TestTheMetadataForgetsALeaderThatHasRestarted(t *testing.T) {
	const downtime = 100 * time.Millisecond

	for _, grown := range []bool{false, true} {
		t.Run(fmt.Sprint("grown ", grown), func(t *testing.T) {
			forSeeds(t, grown, func(t *testing.T, r *restartRig) {
				leader := r.random.IntN(len(r.nodes))
				require.NoError(t, r.nodes[0].TransferLeadership(t.Context(), stele.TopicPartition{}, r.peers[leader].Name))
				r.idle()

				began := time.Now()
				r.crash(leader)
				virtual.Sleep(downtime)
				r.start(leader)

				other := (leader + 1) % len(r.nodes)
				_, err := r.nodes[other].CreateTopic(t.Context(), "invoices", stele.TopicConfig{})
				require.NoError(t, err)

				// A partition is back a heartbeat interval after the node.
				require.Less(t, time.Since(began), 2*(downtime+defaultHeartbeat))
			})
		})
	}
}

func TestAStoreAppliesSoonAfterItsLeaderFallsSilent(t *testing.T) {
	forSeeds(t, false, func(t *testing.T, r *restartRig) {
		var stores []*kv.Store
		for _, node := range r.nodes {
			store, err := kv.Open(t.Context(), node, "settings", kv.Config{})
			require.NoError(t, err)
			_, err = store.Put(t.Context(), "before", []byte("x"))
			require.NoError(t, err)
			stores = append(stores, store)
		}

		// A replica's reader alternates between its own log and those of the others, every five seconds.
		r.idle()
		virtual.Sleep(time.Duration(r.random.IntN(3)) * 2 * time.Second)

		silent := r.leaderOf(stores[0].Topic())
		r.network.SetLink(r.peers[silent].Addr, pipenet.Link{BlackHole: true})
		began := time.Now()

		var calls errgroup.Group
		for _, store := range slices.Delete(stores, silent, silent+1) {
			calls.Go(func() error {
				if _, err := store.Put(t.Context(), "after", []byte("x")); err != nil {
					return err
				}
				_, err := store.Get(t.Context(), "after")
				return err
			})
		}

		require.NoError(t, calls.Wait())
		require.Less(t, time.Since(began), 2*defaultElection)
	})
}
