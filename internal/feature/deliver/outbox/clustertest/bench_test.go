//go:build integration

package clustertest

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// realCluster starts three nodes on loopback TCP and real files, with the topic "a".
func realCluster(b *testing.B) (*stele.Node, *stele.Producer) {
	var peers []stele.Peer
	var listeners []net.Listener
	for i := range 3 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(b, err)
		listeners, peers = append(listeners, l), append(peers, stele.Peer{Name: fmt.Sprint("node-", i), Addr: l.Addr().String()})
	}
	var node *stele.Node
	var err error
	for i, peer := range peers {
		node, err = stele.Open(b.Context(), stele.Config{Name: peer.Name, Dir: b.TempDir(), Listener: listeners[i], InitialMembers: peers, DiskReserve: -1})
		require.NoError(b, err)
		b.Cleanup(node.Abort)
	}
	_, err = node.CreateTopic(b.Context(), "a", stele.TopicConfig{Partitions: 3})
	require.NoError(b, err)
	p, err := node.NewProducer(stele.ProducerConfig{})
	require.NoError(b, err)
	return node, p
}

func timeWorkers(b *testing.B, workers int, work func(worker int) error) time.Duration {
	began := time.Now()
	var group sync.WaitGroup
	for i := range workers {
		group.Go(func() { assert.NoError(b, work(i)) })
	}
	group.Wait()
	return time.Since(began)
}

// BenchmarkTransactions alternates between Produce calls and transactions of 100 keyed
// records of 100 bytes. The time of transactions includes their delivery.
func BenchmarkTransactions(b *testing.B) {
	const calls = 50
	node, producer := realCluster(b)
	records := make([]stele.Record, 100)
	for i := range records {
		records[i] = stele.Record{Key: []byte{byte(i)}, Value: make([]byte, 100)}
	}
	for _, workers := range []int{1, 16, 64} {
		b.Run(fmt.Sprint("writers=", workers), func(b *testing.B) {
			ctx, transactors := b.Context(), make([]*stele.Transactor, workers)
			timeWorkers(b, workers, func(i int) (err error) {
				transactors[i], err = node.NewTransactor(ctx, stele.TransactorConfig{Name: fmt.Sprint(i)})
				return err
			})
			var plain, atomic time.Duration
			for b.Loop() {
				plain += timeWorkers(b, workers, func(int) (err error) {
					for n := 0; n < calls && err == nil; n++ {
						_, err = producer.Produce(ctx, "a", records...)
					}
					return err
				})
				atomic += timeWorkers(b, workers, func(i int) (err error) {
					var tx *stele.Tx
					for n := 0; n < calls && err == nil; n++ {
						tx = transactors[i].Begin()
						err = cmp.Or(tx.Produce(ctx, "a", records...), tx.Commit(ctx))
					}
					return cmp.Or(err, tx.Wait(ctx))
				})
			}
			b.ReportMetric(float64(b.N*workers*calls*len(records))/atomic.Seconds(), "records/s")
			b.ReportMetric(100*plain.Seconds()/atomic.Seconds(), "%-of-plain")
		})
	}
}

// BenchmarkAccept alternates between runs of Produce and Accept with single records.
func BenchmarkAccept(b *testing.B) {
	node, producer := realCluster(b)
	ctx, record := b.Context(), stele.Record{Value: make([]byte, 100)}
	times := map[string][]time.Duration{}
	measure := func(unit string, call func() (any, error)) {
		for range 100 {
			began := time.Now()
			_, err := call()
			times[unit] = append(times[unit], time.Since(began))
			require.NoError(b, err)
		}
	}
	for b.Loop() {
		measure("produce-p50-µs", func() (any, error) { return producer.Produce(ctx, "a", record) })
		measure("accept-p50-µs", func() (any, error) { return node.Accept(ctx, "a", record) })
		require.NoError(b, node.FlushIngress(ctx))
	}
	for unit, all := range times {
		slices.Sort(all)
		b.ReportMetric(float64(all[len(all)/2].Microseconds()), unit)
	}
}
