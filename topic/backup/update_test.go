package backup

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/codec"
)

func (s *site) update(name string, change func(*stele.TopicConfig)) {
	s.t.Helper()
	s.ok(s.node().UpdateTopic(s.ctx, name, change))
}

// A chain restores the settings of its last archive, whatever they were before.
func TestSettingsChangeWithinAChain(t *testing.T) {
	withSites(t, 1, 1, func(t *testing.T, source, target *site) {
		names := []string{"on", "off", "expired", "empty"}
		hour := stele.Retention{Age: time.Hour}
		source.create("on", stele.TopicConfig{MaxRecordBytes: 100})
		source.create("off", stele.TopicConfig{Compact: true})
		source.create("expired", stele.TopicConfig{Compact: true, Retention: hour, MaxCompactionLag: time.Hour, Properties: "a=b\n"})
		source.create("empty", stele.TopicConfig{Compact: true, Retention: hour})
		for _, name := range names[1:] {
			source.write(name, 0, keyed("abcbdbe")...)
			source.compact(name)
		}
		source.write("on", 0, keyed("xy")...)
		source.trim("expired", 0, 3) // within a batch, at a gap
		source.trim("empty", 0, 7)
		source.update("off", func(c *stele.TopicConfig) { c.Compact = false })
		full, cursor := source.backup("")

		source.ok(source.node().AddPartitions(source.ctx, "on", 2))
		source.update("on", func(c *stele.TopicConfig) { c.Compact, c.MaxRecordBytes = true, 0 })
		source.write("on", 0, keyed("aabcbd")...)
		source.compact("on")
		source.update("on", func(c *stele.TopicConfig) { c.MinCompactionLag = time.Minute })
		source.write("off", 0, keyed("aa")...)
		next, _ := source.backup(cursor)

		require.NoError(t, target.restore(RestoreConfig{}, full, next))
		for _, name := range names {
			want, err := source.node().DescribeTopic(source.ctx, name)
			require.NoError(t, err)
			got, err := target.node().DescribeTopic(target.ctx, name)
			require.NoError(t, err)
			require.Equal(t, want.Config, got.Config, name)
			require.True(t, got.HasGaps(), name)
			require.Equal(t, source.content(name), target.content(name), name)
		}
		target.write("expired", 0, keyed("b")...)
		target.compact("expired")
		require.EqualValues(t, 3, target.status("expired").Start)
	})
}

func TestChildOfACompactedParentWithRetention(t *testing.T) {
	withSites(t, 1, 1, func(t *testing.T, source, target *site) {
		source.create("parent", stele.TopicConfig{Compact: true, Retention: stele.Retention{Age: time.Second}})
		source.create("child", stele.TopicConfig{Compact: true})
		require.NoError(t, source.node().Attach(source.ctx, "parent", "child", stele.AttachConfig{Delay: 10 * time.Second}))
		source.update("child", func(c *stele.TopicConfig) { c.Compact = false })
		source.update("parent", func(c *stele.TopicConfig) { c.MaxCompactionLag = time.Second })
		source.write("parent", 0, append(numbers(0, 3), numbers(0, 3)...)...)
		time.Sleep(5 * time.Second)
		archive, _ := source.backup("")
		require.NoError(t, target.restore(RestoreConfig{}, archive))
		for _, s := range []*site{source, target} {
			s.until("the parent's records expire", func() bool { return s.status("parent").Start == 6 })
			require.Equal(t, []int{0, 0, 1, 1, 2, 2}, s.values("child"))
		}
	})
}

func TestGoldenHeaderWithCompactionSettings(t *testing.T) {
	want := headerWithSettings()
	a := &want.topics[0].config
	a.Compact, a.MinCompactionLag, a.MaxCompactionLag, a.Properties = true, time.Second, time.Minute, "a=b\n"
	want.topics[1].wasCompacted = true
	d := codec.NewDecoder(golden(t, "compaction.v2", want.encode()), errMalformed)
	require.Equal(t, want, readHeader(&d))
	require.NoError(t, d.End())
}
