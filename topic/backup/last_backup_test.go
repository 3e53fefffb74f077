package backup

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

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
