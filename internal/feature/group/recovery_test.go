package group_test

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// A filterTransport discards the frames that drop selects.
type filterTransport struct {
	transport.Transport
	drop func(to string, frame []byte) bool
}

func (f filterTransport) Send(to string, class transport.Class, frame []byte) {
	if !f.drop(to, frame) {
		f.Transport.Send(to, class, frame)
	}
}

// The survivor has the group's offset in a partition that its metadata lacks.
func TestPartitionAddedAgainAfterRecovery(t *testing.T) {
	var (
		command    atomic.Pointer[[]byte] // that the survivor does not receive
		survivor   int
		recovering bool
	)
	run(t, 3, 1, func(t *testing.T, f *fixture) {
		f.consume(0)
		f.Via = f.MetadataLeader()
		survivor = (f.Via + 1) % 3
		f.Kill(survivor) // so that it leads nothing
		f.consume(0)
		f.Restart(survivor)
		f.WaitReady()
		before, err := f.node().DescribeTopic(f.ctx, "orders")
		require.NoError(t, err)
		addPartitions := append([]byte{0, 33, 1}, before.Incarnation[:]...)
		command.Store(&addPartitions)
		_, err = f.node().AddPartitions(f.ctx, "orders", 2)
		require.NoError(t, err)
		f.write(3, 1)
		f.consume(3)
		time.Sleep(5 * time.Second)
		for i := range 3 {
			f.Kill(i)
		}
		recovering, f.Via = true, survivor
		f.Restart(survivor)
		f.WaitReady()
		require.Len(t, f.describe().Partitions, 1)

		c := f.join(stele.ConsumerConfig{})
		_, err = f.node().SetReplicas(f.ctx, "orders", 1)
		require.NoError(t, err)
		_, err = f.node().AddPartitions(f.ctx, "orders", 2)
		require.NoError(t, err)
		f.write(5, 1)
		ctx, cancel := context.WithTimeout(f.ctx, 30*time.Second)
		defer cancel()
		records, err := c.Poll(ctx)
		require.NoError(t, err)
		require.Len(t, records, 5)
	}, func(cfg *stele.Config) {
		members := cfg.InitialMembers
		cfg.NoLeaderRebalance, cfg.Transport = true, filterTransport{cfg.Transport, func(to string, frame []byte) bool {
			c := command.Load()
			return c != nil && to == members[survivor].Addr && bytes.Contains(frame, *c)
		}}
		if recovering {
			testcluster.RecoverDir(t, *cfg)
		}
	})
}
