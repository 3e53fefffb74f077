package topic_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// An unmarked directory is adopted only on a stopped node, and only for the incarnation of its
// batches. It can then be restored as a new topic, but never becomes a replica again, even if
// its topic still exists.
//
// Property: I9
func TestAnUnmarkedDirectoryIsAdoptedAndRestored(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 1, 91, nil)
		n := c.Node(1)
		rig.Settle(t, "caught up", func() bool { return n.Meta.Barrier(t.Context()) == nil })
		zero, one := variedBatches("zero", 8), variedBatches("one", 3)
		left := leave(n, "orders", strange, leftover{0, 7, zero}, leftover{1, 8, one})
		top := c.Create("bills", 1)
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		var mine []topic.Record
		for i := range 5 {
			mine = append(mine, rig.Record(fmt.Sprint("mine ", i)))
			_, err := p.Produce(t.Context(), "bills", clone(&mine[i]))
			require.NoError(t, err)
		}
		cfg := topic.AdoptConfig{FS: c.Disks[1], Dir: "data", Entry: left, Topic: "orders", Incarnation: strange}
		_, err := topic.Adopt(t.Context(), cfg)
		require.ErrorIs(t, err, storage.ErrLocked)
		require.ErrorIs(t, err, raftlog.ErrRetry)

		c.Crash(1, simfs.Kill)
		disk := c.Disks[1]
		cfg.FS = disk
		place := "topics/bills@" + top.Incarnation.String()
		require.NoError(t, disk.Remove("data/"+left+"/INCARNATION"))
		require.NoError(t, disk.Remove("data/"+place+"/INCARNATION"))
		require.NoError(t, disk.Rename("data/"+left, "data/quarantine/found~1"))
		cfg.Entry = "quarantine/found~1"

		for what, wrong := range map[string]func(cfg *topic.AdoptConfig){
			"another life":                 func(cfg *topic.AdoptConfig) { cfg.Incarnation = storage.Incarnation{9} },
			"the life of what was refused": func(cfg *topic.AdoptConfig) { cfg.Incarnation = storage.Incarnation{1} },
			"another directory's life":     func(cfg *topic.AdoptConfig) { cfg.Entry, cfg.Topic = place, "bills" },
		} {
			again := cfg
			wrong(&again)
			_, err := topic.Adopt(t.Context(), again)
			var refused *storage.AdoptError
			require.ErrorAs(t, err, &refused, what)
			rig.OneOutcome(t, err)
			require.ErrorIs(t, err, raftlog.ErrRefused, what)
		}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_, err = topic.Adopt(ended, cfg)
		require.ErrorIs(t, err, context.Canceled)
		rig.OneOutcome(t, err)

		lost, err := topic.Adopt(t.Context(), cfg)
		require.NoError(t, err)
		require.Equal(t, left, lost.Dir)
		cfg.Entry, cfg.Topic, cfg.Incarnation = place, "bills", top.Incarnation
		found, err := topic.Adopt(t.Context(), cfg)
		require.NoError(t, err)
		require.Equal(t, "quarantine/bills@"+top.Incarnation.String()+"~1", found.Dir)

		n = c.Start(1)
		<-n.Meta.CaughtUp()
		all, err := n.Topics.Quarantine(t.Context())
		require.NoError(t, err)
		require.Len(t, all, 2)
		for _, q := range all {
			require.Equal(t, storage.ReasonAdopted, q.Reason.Kind)
			require.NoError(t, q.Foreign)
		}
		require.Equal(t, topic.FateLives, all[0].Fate)
		require.Equal(t, topic.FateUnknown, all[1].Fate)
		for name, want := range map[string]struct {
			dir  string
			part uint32
			all  []topic.Record
		}{"orders-back": {lost.Dir, 1, copies(one)}, "bills-back": {found.Dir, 0, mine}} {
			restore := topic.RestoreConfig{Dirs: []string{want.dir}, Topic: name}
			if want.dir == lost.Dir { // the metadata knows the other one's partition count
				restore.Config.Partitions = 2
			}
			done, err := n.Topics.RestoreQuarantined(t.Context(), restore)
			require.NoError(t, err, name)
			require.NotEqual(t, top.Incarnation, done.Topic.Incarnation)
			got := recordsOf(n, name, want.part)
			require.Len(t, got, len(want.all), name)
			for i := range got {
				require.Equal(t, want.all[i].Value, got[i].Value, name)
			}
		}
		_, err = n.Topics.ReclaimQuarantined(t.Context(), found.Dir)
		require.Error(t, err, "its topic lives")
		still, err := n.Topics.Quarantine(t.Context())
		require.NoError(t, err)
		require.Len(t, still, 2, "what was adopted stays")
	})
}
