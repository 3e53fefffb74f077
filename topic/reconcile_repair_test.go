package topic_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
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
		require.NotEmpty(d.t, paths)
		for _, path := range paths {
			err = errors.Join(err, d.disks[2].Remove(path))
		}
		return err
	}
	last := func(d *repairCluster) string { all := d.segments(2); return all[len(all)-1] }
	for name, tt := range map[string]struct {
		before, meanwhile int // MiB written, of which one is retained
		addMutations      func(*repairCluster) error
	}{
		"the first segment":      {0, 0, func(d *repairCluster) error { return remove(d, d.segments(2)[:1]) }},
		"all segments":           {0, 0, func(d *repairCluster) error { return remove(d, d.segments(2)) }},
		"an end that was let go": {0, 5, func(d *repairCluster) error { return d.disks[2].Truncate(last(d), 100) }},
		"a bit that was let go":  {0, 5, func(d *repairCluster) error { return d.disks[2].Flip(last(d), 100, 3) }},
		"an old side file":       {5, 9, func(d *repairCluster) error { return remove(d, d.files(2, ".aux")) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newRepairCluster(t, 10, 1)
				d.upgradeTo(3)
				_, err := d.node(1).topics.SetRetention(t.Context(), "orders", metastore.Retention{Bytes: 1 << 20})
				require.NoError(t, err)
				p := producer(t, d.node(1), topic.ProducerConfig{})
				write := func(mib int) {
					values := slices.Repeat([]string{strings.Repeat("x", 64<<10)}, mib<<4)
					for _, v := range append(values, "the last") {
						_, err := p.ProduceTo(t.Context(), "orders", 0, record(v))
						require.NoError(t, err)
					}
					if mib > 0 {
						pass(2 * time.Minute) // retention trims the logs and deletes the files
					}
				}
				caughtUp := func() bool {
					g := d.node(2).topics.OpenGroup(d.top.Incarnation, 0)
					return g != nil && g.Log().NextOffset() == d.leader("orders", 0).topics.Group(d.top.Incarnation, 0).Log().NextOffset()
				}
				write(tt.before)
				require.NoError(t, d.node(2).host.Close(t.Context())) // checkpoint the applied state
				d.crash(2, simfs.Kill)
				d.start(2)
				for range 2 { // replaying these entries reads the log
					write(0)
					settle(t, "it has applied it", caughtUp)
				}
				d.crash(2, simfs.Kill)
				require.NoError(t, tt.addMutations(d))
				write(tt.meanwhile)

				d.start(2)
				settle(t, "it has what the others have", func() bool { return caughtUp() && d.endsAlike(2, 1) })
				require.Positive(t, d.node(2).topics.Stats().Damages)
				d.crash(3, simfs.Kill)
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
