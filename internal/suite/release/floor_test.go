//go:build integration

package release

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/metastore"
)

// firstRelease is the one whose directories have the lowest cluster version.
const firstRelease = "0cd4e86"

// The member that never returns announces no version. The others must not wait for it.
func TestReleasedDirectoriesOpenWithoutOneMember(t *testing.T) {
	fixtures, err := filepath.Glob("testdata/*.zip")
	require.NoError(t, err)
	require.NotEmpty(t, fixtures)

	for i, fixture := range fixtures {
		for j, kind := range []string{"closed", "crashed"} {
			t.Run(filepath.Base(fixture)+"/"+kind, func(t *testing.T) {
				switch {
				case kind == "closed": // the crashed directory has the same formats, and a journal to replay
					longtest.Skip(t)
				case strings.Contains(fixture, lastRelease(t)):
					longtest.SkipSlow(t)
				case !strings.Contains(fixture, firstRelease):
					longtest.Skip(t)
				}
				synctest.Test(t, func(t *testing.T) { checkWithout(t, unpack(t, fixture, kind), (i+j)%3) })
			})
		}
	}
}

// checkWithout opens all nodes of a fixture but one. They must hold all its data, and take more.
func checkWithout(t *testing.T, dir string, lost int) {
	// This is far less than the ten minutes for which a silent member holds back later versions.
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()

	core, logged := observer.New(zap.ErrorLevel)
	var nodes []*stele.Node
	for i, cfg := range Configs(dir) {
		if i == lost {
			continue
		}
		cfg.Logger = zap.New(core)
		cfg.Events.DamageChanged = func(d stele.DamageChange) { t.Errorf("%s reports corruption: %v", cfg.Name, d) }
		node, err := stele.Open(ctx, cfg)
		require.NoError(t, err)
		defer node.Abort()
		nodes = append(nodes, node)
	}

	for _, node := range nodes {
		require.NoError(t, node.WaitReady(ctx))
		require.GreaterOrEqual(t, node.Internals().Meta.ClusterVersion(), uint64(metastore.OldestVersion))
	}

	p, err := nodes[0].NewProducer(stele.ProducerConfig{Name: "writer"})
	require.NoError(t, err)
	_, err = nodes[0].UndeleteTopic(ctx, DeletedTopic)
	require.NoError(t, err)
	for _, topic := range []string{LiveTopic, DeletedTopic} {
		for part := range uint32(Partitions) {
			at, err := p.ProduceTo(ctx, topic, part, Record(topic, part, Records))
			require.NoError(t, err)
			require.EqualValues(t, Records, at[0].Offset)
			for _, node := range nodes {
				checkPartition(ctx, t, node, stele.TopicPartition{Topic: topic, Partition: part}, Records+1)
			}
		}
	}

	// The fixtures also have partitions with a single replica, which need every member.
	if has(dir, ReceiptFile) {
		resumeReplicated(ctx, t, nodes[0], dir)
	}
	if has(dir, WholeBackup) {
		checkMessageIDs(ctx, t, nodes[0])
		checkVersion5(ctx, t, nodes[0])
	}
	if has(dir, ArchiveDir) {
		time.Sleep(15 * time.Second) // another replica takes over the deliveries of the lost member
		checkStage(ctx, t, nodes[0], lastStage)
		checkVersion7(ctx, t, nodes[0], dir)
		checkVersion8(ctx, t, nodes[0], dir)
		checkVersion10(ctx, t, nodes[0], dir)
		checkVersion12(ctx, t, nodes[0], dir)
	}
	require.Empty(t, logged.All())
}

// A node alone cannot raise the cluster version. It accepts records all the same, and delivers them later.
func TestAReleasedDirectoryAcceptsWhileItIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		configs := Configs(unpack(t, "testdata/"+firstRelease+".zip", "closed"))
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()

		alone, err := stele.Open(ctx, configs[0])
		require.NoError(t, err)
		defer alone.Abort()
		delivery, err := alone.AcceptTo(ctx, LiveTopic, 0, Record(LiveTopic, 0, Records))
		require.NoError(t, err)
		require.Less(t, alone.Internals().Meta.ClusterVersion(), uint64(metastore.OldestVersion))

		_, err = alone.Accept(ctx, "unknown", stele.Record{})
		require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err), "its metadata may be stale: %v", err)

		second, err := stele.Open(ctx, configs[1])
		require.NoError(t, err)
		defer second.Abort()
		require.NoError(t, delivery.Wait(ctx))
		checkPartition(ctx, t, second, stele.TopicPartition{Topic: LiveTopic}, Records+1)
	})
}
