//go:build integration

package release

import (
	"archive/zip"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

// lastRelease returns the commit of the newest release, whose directories the quick suite opens.
func lastRelease(t *testing.T) string {
	all := releasesSince(t, firstRelease)
	return all[len(all)-1]
}

// releasesSince returns the commits of a release and of all later ones. It reads the list that CI upgrades from, so
// that no test leaves out a new release.
func releasesSince(t *testing.T, first string) (commits []string) {
	list, err := os.ReadFile("../../../.ci/releases")
	require.NoError(t, err)

	for line := range strings.FieldsSeq(string(list)) {
		commit, _, _ := strings.Cut(line, ":")
		commits = append(commits, commit)
	}
	require.Contains(t, commits, first)
	return commits[slices.Index(commits, first):]
}

func TestReleasedDirectoriesOpen(t *testing.T) {
	fixtures, err := filepath.Glob("testdata/*.zip")
	require.NoError(t, err)
	require.NotEmpty(t, fixtures)
	for _, fixture := range fixtures {
		for _, kind := range []string{"closed", "crashed"} {
			t.Run(filepath.Base(fixture)+"/"+kind, func(t *testing.T) {
				switch isLast := strings.Contains(fixture, lastRelease(t)); {
				case kind == "closed" && !isLast: // the crashed directory has the same formats, and a journal to replay
					longtest.Skip(t)
				case kind == "closed" || !isLast:
					longtest.SkipSlow(t)
				}
				synctest.Test(t, func(t *testing.T) {
					dir := unpack(t, fixture, kind)
					// The second pass opens what the first one upgraded.
					checkAndAppend(t, dir, Records)
					checkAndAppend(t, dir, Records+1)
					checkFleet(t, dir)
				})
			})
		}
	}
}

// unpack copies a fixture to a new directory, and sets the virtual time to a day
// after it was written.
func unpack(t *testing.T, file, kind string) string {
	z, err := zip.OpenReader(file)
	require.NoError(t, err)
	defer z.Close()
	fixture, err := fs.Sub(z, kind)
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, fixture))
	time.Sleep(time.Until(z.File[0].Modified) + 24*time.Hour)
	return dir
}

// checkAndAppend opens a fixture whose partitions hold n records each, appends
// one more, and reads all of them on every node.
func checkAndAppend(t *testing.T, dir string, n int) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	core, logged := observer.New(zap.ErrorLevel)
	var nodes []*stele.Node
	for _, cfg := range Configs(dir) {
		cfg.Logger = zap.New(core)
		// Repair from another replica must not hide a file that no longer parses.
		cfg.Events.DamageChanged = func(d stele.DamageChange) { t.Errorf("%s reports corruption: %v", cfg.Name, d) }
		node, err := stele.Open(ctx, cfg)
		require.NoError(t, err)
		defer node.Abort()
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		require.NoError(t, node.WaitReady(ctx))
	}
	require.True(t, virtual.Until(time.Minute, time.Second, func() bool {
		c, err := nodes[0].DescribeCluster(ctx)
		return err == nil && c.Version == metastore.NewestVersion
	}), "the cluster version rises")
	_, err := nodes[0].UndeleteTopic(ctx, DeletedTopic)
	require.NoError(t, err)
	p, err := nodes[0].NewProducer(stele.ProducerConfig{Name: "writer"})
	require.NoError(t, err)
	for _, topic := range []string{LiveTopic, DeletedTopic} {
		info, err := nodes[0].DescribeTopic(ctx, topic)
		require.NoError(t, err)
		require.Equal(t, Retention, info.Config.Retention)
		for part := range uint32(Partitions) {
			at, err := p.ProduceTo(ctx, topic, part, Record(topic, part, n))
			require.NoError(t, err)
			require.EqualValues(t, n, at[0].Offset)
			for _, node := range nodes {
				checkPartition(ctx, t, node, stele.TopicPartition{Topic: topic, Partition: part}, n+1)
			}
		}
	}
	if has(dir, ArchiveDir) {
		archiver := continueArchive(ctx, t, nodes[0], dir)
		defer archiver.Close()
		checkStage(ctx, t, nodes[n-Records], lastStage)
		checkVersion7(ctx, t, nodes[n-Records], dir)
		checkVersion8(ctx, t, nodes[n-Records], dir)
		checkVersion10(ctx, t, nodes[n-Records], dir)
		checkVersion11(ctx, t, nodes[n-Records], dir)
		checkVersion12(ctx, t, nodes[n-Records], dir)
		checkGrown(ctx, t, nodes[n-Records], dir)
		if n > Records {
			resumeMail(ctx, t, nodes[0])
			resumeVersion12(ctx, t, nodes[0], dir)
		}
	}
	if has(dir, ReceiptFile) {
		if n == Records {
			resumeFeatures(ctx, t, nodes[0], dir)
		}
		checkFeatures(ctx, t, nodes)
	}
	if has(dir, WholeBackup) {
		if n == Records {
			resumeVersion5(ctx, t, nodes[0])
		}
		checkMessageIDs(ctx, t, nodes[n-Records])
		checkVersion5(ctx, t, nodes[n-Records])
	}
	virtual.Sleep(5 * time.Second)
	for _, node := range nodes {
		replicas := slices.DeleteFunc(node.Status().Partitions, func(r stele.PartitionStatus) bool {
			require.NoError(t, r.Err)
			return r.Topic != LiveTopic && r.Topic != DeletedTopic
		})
		require.Len(t, replicas, 2*Partitions)
		for _, r := range replicas {
			require.EqualValues(t, n+1, r.HighWatermark)
		}
	}
	require.Empty(t, logged.All())
}

func checkPartition(ctx context.Context, t *testing.T, node *stele.Node, tp stele.TopicPartition, n int) {
	r, err := node.NewReader(ctx, tp, stele.FromStart())
	require.NoError(t, err)
	defer r.Close()
	offset := 0
	for got, err := range r.Records(ctx) {
		require.NoError(t, err)
		got.Timestamp = got.Timestamp.Local()
		require.EqualValues(t, offset, got.Offset)
		require.Equal(t, Record(tp.Topic, tp.Partition, offset), got.Record)
		offset++
		if offset == n {
			return
		}
	}
}
