//go:build integration

package clustertest

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A stopped node's corruption cannot be repaired in pieces, because the log's start is unknown
// or the others have trimmed those entries. The replica copies a whole log and rejoins the
// quorum.
//
// Property: S4
func TestWhatCannotBeRepairedIsCopied(t *testing.T) {
	longtest.Skip(t)
	remove := func(d *repairCluster, paths []string) (err error) {
		require.NotEmpty(d.T, paths)
		for _, path := range paths {
			err = errors.Join(err, d.Disks[2].Remove(path))
		}
		return err
	}
	last := func(d *repairCluster) string { all := d.Segments(2); return all[len(all)-1] }
	for name, tt := range map[string]struct {
		before, meanwhile int // MiB written, of which one is retained
		addMutations      func(*repairCluster) error
	}{
		"the first segment":      {0, 0, func(d *repairCluster) error { return remove(d, d.Segments(2)[:1]) }},
		"all segments":           {0, 0, func(d *repairCluster) error { return remove(d, d.Segments(2)) }},
		"an end that was let go": {0, 5, func(d *repairCluster) error { return d.Disks[2].Truncate(last(d), 100) }},
		"a bit that was let go":  {0, 5, func(d *repairCluster) error { return d.Disks[2].Flip(last(d), 100, 3) }},
		"an old side file":       {5, 9, func(d *repairCluster) error { return remove(d, d.Files(2, ".aux")) }},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				d := newRepairCluster(t, 10, 1)
				d.WaitCaughtUp()
				_, err := d.Node(1).Topics.SetRetention(t.Context(), "orders", metastore.Retention{Bytes: 1 << 20})
				require.NoError(t, err)
				p := rig.NewProducer(t, d.Node(1), topic.ProducerConfig{})
				write := func(mib int) {
					values := slices.Repeat([]string{strings.Repeat("x", 64<<10)}, mib<<4)
					for _, v := range append(values, "the last") {
						_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record(v))
						require.NoError(t, err)
					}
					if mib > 0 {
						rig.Pass(2 * time.Minute) // retention trims the logs and deletes the files
					}
				}
				caughtUp := func() bool {
					g := d.Node(2).Group(d.top.Incarnation, 0)
					return g != nil && g.Log().NextOffset() == d.Leader("orders", 0).Group(d.top.Incarnation, 0).Log().NextOffset()
				}
				write(tt.before)
				require.NoError(t, d.Node(2).Host.Close(t.Context())) // checkpoint the applied state
				d.Crash(2, simfs.Kill)
				d.Start(2)
				for range 2 { // replaying these entries reads the log
					write(0)
					rig.Settle(t, "it has applied it", caughtUp)
				}
				d.Crash(2, simfs.Kill)
				require.NoError(t, tt.addMutations(d))
				write(tt.meanwhile)

				d.Start(2)
				rig.Settle(t, "it has what the others have", func() bool { return caughtUp() && d.endsAlike(2, 1) })
				require.Positive(t, d.Node(2).Topics.Stats().Damages)
				d.Crash(3, simfs.Kill)
				write(0)
			})
		})
	}
}

// endsAlike reports whether a node's segments are a suffix of another's, which may still have
// trimmed files.
func (d *repairCluster) endsAlike(id, other raftlog.NodeID) bool {
	own, theirs := d.content(id), d.content(other)
	return len(own) > 0 && len(own) <= len(theirs) && slices.Equal(own, theirs[len(theirs)-len(own):])
}
