//go:build integration

package release

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
)

func errOf[T any](_ T, err error) error { return err }

// createAsBefore creates a topic as releases up to 0.2.0 did, with any name.
func createAsBefore(t *testing.T, node *stele.Node, name string, c stele.TopicConfig) {
	require.NoError(t, node.WaitReady(t.Context()))
	require.NoError(t, errOf(node.Internals().Meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: name, Config: c})))
}

func TestAUsersTopicWithAReservedNameStaysOrdinary(t *testing.T) {
	for name, config := range map[string]stele.TopicConfig{
		"_stele.audit":           {Partitions: 2},
		"_stele.postponed.bills": {Partitions: 2},
		"_stele.schedule.trains": {Partitions: 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, node := t.Context(), topictest.Start(t, 1).Node(0)
				createAsBefore(t, node, name, config)
				require.ErrorIs(t, errOf(node.CreateTopic(ctx, name, config)), stele.ErrTopicExists)
				require.Equal(t, name, node.Topics()[0].Name)
				listed, err := ServeKafka(ctx, node).Call(&kmsg.MetadataRequest{Version: 8, IncludeTopicAuthorizedOperations: true})
				require.NoError(t, err)
				asKafka := listed.(*kmsg.MetadataResponse).Topics[0]
				require.False(t, asKafka.IsInternal)
				require.NotZero(t, asKafka.AuthorizedOperations&(1<<kmsg.ACLOperationWrite))

				p, err := node.NewProducer(stele.ProducerConfig{})
				require.NoError(t, err)
				require.NoError(t, errOf(p.ProduceTo(ctx, name, 0, span(name, 0, 0, 2)...)))
				require.NoError(t, errOf(node.AcceptTo(ctx, name, 0, Record(name, 0, 2))))
				require.NoError(t, node.FlushIngress(ctx))
				var archive bytes.Buffer
				full, err := backup.Write(ctx, node, &archive, backup.Config{})
				require.NoError(t, err)
				require.Equal(t, []string{name}, full.Topics)

				// Unlike a state machine, the topic has no snapshot to replace what is removed.
				require.NoError(t, errOf(p.ProduceTo(ctx, name, 0, Record(name, 0, 3))))
				require.NoError(t, node.DeleteRecords(ctx, stele.TopicPartition{Topic: name}, 4))
				require.ErrorIs(t, errOf(backup.Write(ctx, node, new(bytes.Buffer), backup.Config{Since: full.Cursor})), backup.ErrGap)

				require.NoError(t, errOf(node.SetRetention(ctx, name, Retention)))
				require.NoError(t, errOf(node.SetDeduplicationWindow(ctx, name, time.Hour)))
				require.NoError(t, errOf(node.UpdateTopic(ctx, name, func(c *stele.TopicConfig) { c.MaxRecordBytes = 4096 })))
				require.NoError(t, errOf(node.AddPartitions(ctx, name, 4)))
				require.NoError(t, errOf(node.CreateQueue(ctx, name, Queue, stele.QueueConfig{})))
				require.NoError(t, errOf(node.CreateTopic(ctx, "other", stele.TopicConfig{Partitions: 4})))
				require.NoError(t, errOf(node.CreateQueue(ctx, "other", Queue, stele.QueueConfig{DeadLetter: name})))
				require.NoError(t, node.Attach(ctx, name, "other", stele.AttachConfig{}))
				require.NoError(t, node.Detach(ctx, name, "other"))

				require.NoError(t, node.DeleteTopic(ctx, name))
				require.ErrorAs(t, errOf(node.CreateTopic(ctx, name, config)), new(*stele.InvalidError))
				restoreAs := func(to string) error {
					return errOf(backup.Restore(ctx, node, backup.RestoreConfig{Rename: map[string]string{name: to}}, bytes.NewReader(archive.Bytes())))
				}
				require.ErrorAs(t, restoreAs(name+"2"), new(*stele.InvalidError))
				for _, to := range []string{name, "copy"} {
					require.NoError(t, restoreAs(to))
					require.NoError(t, errOf(p.ProduceTo(ctx, to, 0, Record(name, 0, 3))))
					require.Equal(t, span(name, 0, 0, 4), readAll(ctx, t, node, to)[0])
				}
			})
		})
	}
}

func TestAUsersTopicNeverBecomesAStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, node := t.Context(), topictest.Start(t, 1).Node(0)
		createAsBefore(t, node, "_stele.kv.one", stele.TopicConfig{})
		createAsBefore(t, node, "_stele.kv.limited", stele.TopicConfig{Partitions: 2, Retention: Retention})
		createAsBefore(t, node, "_stele.kv.compact", stele.TopicConfig{Partitions: 2, Compact: true})
		var archive bytes.Buffer
		require.NoError(t, errOf(backup.Write(ctx, node, &archive, backup.Config{})))
		require.ErrorIs(t, errOf(kv.Open(ctx, node, "one", kv.Config{})), stele.ErrTopicExists)
		for call, err := range map[string]error{
			"AddPartitions": errOf(node.AddPartitions(ctx, "_stele.kv.one", 2)),
			"SetRetention":  errOf(node.SetRetention(ctx, "_stele.kv.limited", stele.Retention{})),
			"UpdateTopic":   errOf(node.UpdateTopic(ctx, "_stele.kv.compact", func(c *stele.TopicConfig) { c.Compact = false })),
			"Restore":       errOf(backup.Restore(ctx, node, backup.RestoreConfig{NoRetention: true}, bytes.NewReader(archive.Bytes()))),
		} {
			require.ErrorAs(t, err, new(*stele.InvalidError), call)
		}
	})
}
