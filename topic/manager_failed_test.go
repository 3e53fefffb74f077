package topic_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A failed replica reports its cause in the status and to producers.
func TestAReplicaThatFailedSaysWhy(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 2, 1)
		c.Config = func(cfg *topic.Config) { cfg.CallTimeout = time.Second }
		c.StartAll()
		_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 1})
		require.NoError(t, err)
		holder := c.Leader("orders", 0)
		broken := errors.New("the disk is full")
		c.Disks[holder.ID].SetHook(func(op simfs.Op) error {
			if strings.Contains(op.Path, "topics/orders@") {
				return broken
			}
			return nil
		})
		for _, n := range c.Running() {
			p := rig.NewProducer(t, n, topic.ProducerConfig{Anonymous: true})
			var noLeader *topic.NoLeaderError
			rig.Settle(t, "without a leader", func() bool {
				// A write that reached the log before a failure has an unknown outcome, after
				// each reopening too.
				_, err := p.Produce(t.Context(), "orders", rig.Record("x"))
				require.Error(t, err)
				require.NoError(t, outcomes(err))
				require.ErrorContains(t, err, "orders/0")
				require.ErrorContains(t, err, broken.Error())
				return errors.As(err, &noLeader)
			})
			require.ErrorIs(t, noLeader, raftlog.ErrRetry)
		}
		s := holder.Topics.Status()
		require.Len(t, s, 1)
		require.Zero(t, s[0].Role, "it is to be opened again")
		require.ErrorContains(t, s[0].Err, broken.Error())
	})
}

// A replica that keeps failing is reopened with backoff.
//
// Property: P7
func TestAReplicaThatFailedIsOpenedAgain(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 1, 1)
		logger, logged := observer.New(zap.ErrorLevel)
		c.Config = func(cfg *topic.Config) { cfg.Logger = zap.New(logger) }
		c.StartAll()
		c.Create("orders", 1)
		_, err := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{}).Produce(t.Context(), "orders", rig.Record("before"))
		require.NoError(t, err)
		c.Crash(1, simfs.Strict)

		// Slow syncs leave time to break the disk after the replica has opened, and before it is elected and applies entries.
		var broken atomic.Bool
		c.Disks[1].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "journal/") {
				time.Sleep(10 * time.Millisecond)
			}
			if broken.Load() && op.Kind == simfs.OpRead && strings.Contains(op.Path, "topics/orders@") {
				return errors.New("a bad sector")
			}
			return nil
		})
		n := c.Start(1)
		for len(n.Topics.Status()) == 0 || n.Topics.Status()[0].Role == 0 {
			rig.Pass(time.Millisecond)
		}
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		broken.Store(true)
		rig.Settle(t, "failed", func() bool {
			s := n.Topics.Status()
			return len(s) == 1 && s[0].Err != nil && strings.Contains(s[0].Err.Error(), "a bad sector")
		})
		rig.Pass(time.Minute)
		require.Less(t, logged.Len(), 30)
		broken.Store(false)
		_, err = p.Produce(t.Context(), "orders", rig.Record("after"))
		require.NoError(t, err)
		require.NoError(t, n.Topics.Status()[0].Err)
		require.Equal(t, []string{"before", "after"}, n.Dump("orders", 0))
	})
}
