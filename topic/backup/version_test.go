package backup

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

func TestStoreNeedsTheVersionOfItsBackup(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		source, old := start(t, 1), start(t, 1, func(c *stele.Config) { c.MaxVersion = 5 })
		source.create("t", stele.TopicConfig{})
		source.ok(kv.Open(source.ctx, source.node(), "s", kv.Config{}))
		archive, _ := source.backup("")
		require.ErrorAs(t, old.restore(RestoreConfig{}, archive), new(*stele.ClusterVersionError))
		require.NoError(t, old.restore(RestoreConfig{Topics: []string{"t"}}, archive))
	})
}

func TestWriteRecordsItsSuccess(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := start(t, 1)
		s.create("t", stele.TopicConfig{})
		last := func() time.Time { return s.node().Internals().Topics.Internals().Archiving.Status().LastBackup }
		_, err := Write(s.ctx, s.node(), new(trigger), Config{Topics: []string{"missing"}})
		require.Error(t, err)
		require.Zero(t, last())
		summary, err := Write(s.ctx, s.Connect(), new(trigger), Config{})
		require.NoError(t, err)
		s.until("the time is recorded", func() bool { return last().Equal(summary.Time) })
	})
}
