package backup

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestAnIncrementMustSelectTheTopicsOfItsChain(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := start(t, 1)
		for _, name := range []string{"a", "b", "gone", "in-grace", "recreated"} {
			s.create(name, stele.TopicConfig{})
		}
		_, cursor := s.backup("")

		var file bytes.Buffer
		_, err := Write(s.ctx, s.node(), &file, Config{Topics: []string{"a"}, Since: cursor})
		var refusal *stele.InvalidError
		require.ErrorAs(t, err, &refusal)
		require.Equal(t, "Config.Topics", refusal.Field)
		require.ErrorContains(t, err, `["b" "gone" "in-grace" "recreated"]`)
		require.Zero(t, file.Len())

		// An increment cannot continue a deleted topic, and need not take a new one.
		s.delete("gone")
		s.delete("recreated")
		require.NoError(t, s.node().DeleteTopic(s.ctx, "in-grace", stele.WithGrace(time.Hour)))
		for _, name := range []string{"recreated", "new"} {
			s.create(name, stele.TopicConfig{})
		}
		for _, topics := range [][]string{{"a", "b"}, {"a", "b", "new"}} {
			written, err := Write(s.ctx, s.node(), &file, Config{Topics: topics, Since: cursor})
			require.NoError(t, err)
			require.Equal(t, topics, written.Topics)
		}
	})
}

func TestARestoreNamesTheTopicsThatItLeavesOut(t *testing.T) {
	withSites(t, 1, 1, func(t *testing.T, source, target *site) {
		for _, name := range []string{"kept", "gone", "back"} {
			source.create(name, stele.TopicConfig{})
		}
		full, cursor := source.backup("")
		source.delete("gone")
		source.delete("back")
		source.create("brief", stele.TopicConfig{})
		second, cursor := source.backup(cursor)
		source.delete("brief")
		source.create("back", stele.TopicConfig{})
		third, _ := source.backup(cursor)

		leftOut := func(cfg RestoreConfig, archives ...io.Reader) []string {
			restored, err := Restore(target.ctx, target.node(), cfg, archives...)
			require.NoError(t, err)
			for _, name := range restored.Topics {
				target.delete(name)
			}
			return restored.LeftOut
		}

		stream := io.MultiReader(readers(full, second, third)...)
		require.Equal(t, []string{"brief", "gone"}, leftOut(RestoreConfig{}, stream))
		renamed := RestoreConfig{Rename: map[string]string{"kept": "copy"}}
		require.Equal(t, []string{"brief", "gone"}, leftOut(renamed, readers(full, second, third)...))

		require.Empty(t, leftOut(RestoreConfig{}, readers(full)...))
		require.Empty(t, leftOut(RestoreConfig{Topics: []string{"kept"}}, readers(full, second, third)...))
	})
}
