package backup

import (
	"bytes"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// The first archive has a topic, "old", that the target cannot take and that the second archive drops.
func TestFilesAndStreamsGiveTheSameResult(t *testing.T) {
	for name, test := range map[string]struct {
		replicas uint32 // of "old"
		cfg      RestoreConfig
		prepare  func(target *site)
		refusal  error
	}{
		"its name is taken":        {1, RestoreConfig{}, func(s *site) { s.create("old", stele.TopicConfig{}) }, stele.ErrTopicExists},
		"another gets its name":    {1, RestoreConfig{Rename: map[string]string{"young": "old"}}, func(*site) {}, stele.ErrRefused},
		"it has too many replicas": {2, RestoreConfig{}, func(*site) {}, stele.ErrRefused},
		"its group is active": {1, RestoreConfig{}, func(s *site) {
			s.create("other", stele.TopicConfig{})
			s.ok(s.node().NewConsumer(s.ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"other"}}))
		}, stele.ErrGroupActive},
	} {
		t.Run(name, func(t *testing.T) {
			withSites(t, int(test.replicas), 1, func(t *testing.T, source, target *site) {
				source.create("old", stele.TopicConfig{Replicas: test.replicas})
				source.create("young", stele.TopicConfig{Replicas: 1})
				source.write("old", 0, numbers(7, 1)...)
				source.write("young", 0, numbers(0, 2)...)
				require.NoError(t, source.node().ResetGroup(source.ctx, "g", "old", stele.FromEnd()))
				full, cursor := source.backup("")
				require.NoError(t, source.node().DeleteTopic(source.ctx, "old"))
				next, _ := source.backup(cursor)
				test.prepare(target)

				for _, open := range []func([]byte) io.Reader{
					func(b []byte) io.Reader { return bytes.NewReader(b) },
					func(b []byte) io.Reader { return bytes.NewBuffer(b) }, // cannot seek
				} {
					_, err := Restore(target.ctx, target.node(), test.cfg, open(full))
					require.ErrorIs(t, err, test.refusal)
					s, err := Restore(target.ctx, target.node(), test.cfg, open(full), open(next))
					require.NoError(t, err)
					require.Len(t, s.Topics, 1)
					require.Equal(t, series(0, 2), target.values(s.Topics[0]))
					require.NoError(t, target.node().DeleteTopic(target.ctx, s.Topics[0]))
				}
			})
		})
	}
}
