package queue_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/backup/cut"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/testkit/feature"
)

// A client of an earlier release decodes the state when it writes a backup.
func TestTheStateForABackupHasNoRequestIDs(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		home := ext.Partition{Incarnation: f.Create("tasks", stele.TopicConfig{}).Incarnation}
		f.OK(f.Current().CreateQueue(f.Ctx, "tasks", "q", stele.QueueConfig{}))

		host := f.Current().Internals().Topics.Internals()
		s, err := cut.Call(f.Ctx, host, home, cut.Request{Op: cut.OpRead, Features: ext.SetOf(ext.Queues)})
		require.NoError(f, err)
		require.Equal(f, queuestate.V2.Append(nil), s.States[ext.Queues][:1])
	})
}
