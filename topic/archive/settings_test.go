package archive

import (
	"bytes"
	"io"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
)

// everySetting has no field at its default. The values differ, so that a mix-up of two fields shows.
var everySetting = stele.TopicConfig{
	Partitions:          2,
	Replicas:            1,
	MaxBatchBytes:       4096,
	MaxRecordBytes:      100,
	Retention:           stele.Retention{Age: time.Hour, Bytes: 1 << 30},
	Compact:             true,
	TombstoneAge:        2 * time.Hour,
	DeduplicationWindow: 3 * time.Hour,
	MinCompactionLag:    time.Minute,
	MaxCompactionLag:    2 * time.Minute,
	Properties:          "a=b\n",
}

// unsetFields returns the names of the fields of a struct, at any depth, that are zero or equal to their defaults.
func unsetFields(config, defaults reflect.Value) (names []string) {
	for i := range config.NumField() {
		name := config.Type().Field(i).Name
		switch field := config.Field(i); {
		case field.Kind() == reflect.Struct:
			for _, inner := range unsetFields(field, defaults.Field(i)) {
				names = append(names, name+"."+inner)
			}
		case field.IsZero() || field.Equal(defaults.Field(i)):
			names = append(names, name)
		}
	}
	return names
}

// A restore gives a topic the settings that it had, from a full backup, from an increment, and from the archive.
func TestEverySettingSurvivesABackupAndTheArchive(t *testing.T) {
	run(t, 3, Config{Every: time.Second}, func(s *site) {
		node := s.Current()
		configOf := func(name string) stele.TopicConfig {
			topic, err := node.DescribeTopic(s.Ctx, name)
			require.NoError(s, err)
			return topic.Config
		}

		// restoredBy returns the settings of the copy of topic "all" that restore makes.
		restoredBy := func(restore func(backup.RestoreConfig)) stele.TopicConfig {
			restore(backup.RestoreConfig{Topics: []string{"all"}, Rename: map[string]string{"all": "copy"}})
			config := configOf("copy")
			require.NoError(s, node.DeleteTopic(s.Ctx, "copy", stele.WithGrace(0)))
			return config
		}

		var chain [][]byte
		var cursor backup.Cursor
		fromBackup := func(cfg backup.RestoreConfig) {
			var file bytes.Buffer
			written, err := backup.Write(s.Ctx, node, &file, backup.Config{Since: cursor})
			require.NoError(s, err)
			chain = append(chain, file.Bytes())
			cursor = written.Cursor

			var files []io.Reader
			for _, b := range chain {
				files = append(files, bytes.NewReader(b))
			}
			s.OK(backup.Restore(s.Ctx, node, cfg, files...))
		}
		fromArchive := func(cfg backup.RestoreConfig) {
			time.Sleep(3 * s.cfg.Every) // without Sync, the writer must notice the change itself
			s.OK(Restore(s.Ctx, node, s.store, s.find(Query{}), cfg))
		}

		survives := func(want stele.TopicConfig) {
			s.Helper()
			require.Equal(s, want, configOf("all"), "in the metadata")
			require.Equal(s, want, restoredBy(fromArchive), "from the archive")
			require.Equal(s, want, restoredBy(fromBackup), "from a chain of %d backups", len(chain))
		}
		change := func(to stele.TopicConfig) {
			s.OK(node.SetReplicas(s.Ctx, "all", to.Replicas))
			s.OK(node.UpdateTopic(s.Ctx, "all", func(c *stele.TopicConfig) { *c = to }))
		}

		defaults := configOf("t")
		require.Empty(s, unsetFields(reflect.ValueOf(everySetting), reflect.ValueOf(defaults)), "give these fields a value in everySetting")

		s.Create("all", everySetting)
		s.Write("all", 0, feature.Keyed("a")...)
		survives(everySetting)

		// Settings are also cleared and set again, in increments that have no new records.
		defaults.Partitions = everySetting.Partitions // partitions cannot be removed
		change(defaults)
		survives(defaults)

		change(everySetting)
		survives(everySetting)
	})
}
