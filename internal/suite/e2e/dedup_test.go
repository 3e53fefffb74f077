//go:build integration

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/topictest"
)

// onceRig writes to the topic "once" with ProduceOnce.
type onceRig struct {
	*testcluster.Cluster
	topic string
}

func runOnce(t *testing.T, opts testcluster.Options, cfg stele.TopicConfig, f func(r onceRig)) {
	opts.NoMetadataHashes = true
	testcluster.Run(t, opts, func(c *testcluster.Cluster) {
		c.StartAll()
		require.NoError(c.T, errOf(c.Node(0).CreateTopic(c.T.Context(), "once", cfg)))
		f(onceRig{c, "once"})
	})
}

func (r onceRig) producer(i int, cfg stele.ProducerConfig) *stele.Producer {
	p, err := r.Node(i).NewProducer(cfg)
	require.NoError(r.T, err)
	return p
}

// write writes the IDs [from, to) at once through a new producer, and returns their
// positions and the number of duplicates. Every third record has a key.
func (r onceRig) write(node, from, to int) (at []stele.Position, duplicates int) {
	r.T.Helper()
	p, at := r.producer(node, stele.ProducerConfig{Codec: stele.Codec(node % 3)}), make([]stele.Position, to-from)
	defer p.Close(r.T.Context())
	var found atomic.Int64
	var wg sync.WaitGroup
	for i := from; i < to; i++ {
		wg.Go(func() {
			record := stele.Record{Value: fmt.Append(nil, i)}
			if i%3 == 0 {
				record.Key = fmt.Append(nil, "key-", i)
			}
			position, duplicate, err := p.ProduceOnce(r.T.Context(), r.topic, fmt.Sprint(i), record)
			assert.NoError(r.T, err)
			at[i-from] = position
			if duplicate {
				found.Add(1)
			}
		})
	}
	wg.Wait()
	return at, int(found.Load())
}

// requireKnown writes the IDs from 0 again.
func (r onceRig) requireKnown(node int, want []stele.Position) {
	r.T.Helper()
	got, duplicates := r.write(node, 0, len(want))
	require.Equal(r.T, want, got)
	require.Equal(r.T, len(want), duplicates)
}

// requireStored checks that the topic holds exactly the IDs from 0, at the given positions.
func (r onceRig) requireStored(node int, want []stele.Position) {
	r.T.Helper()
	records, err := testcluster.ReadTopic(r.T.Context(), r.Node(node), r.topic)
	require.NoError(r.T, err)
	got := map[stele.Position]string{}
	for _, x := range records {
		require.Equal(r.T, []stele.Header{{Key: "stele-message-id", Value: x.Value}}, x.Headers)
		got[stele.Position{Partition: x.Partition, Offset: x.Offset}] = string(x.Value)
	}
	require.Len(r.T, got, len(want))
	for i, at := range want {
		require.Equal(r.T, fmt.Sprint(i), got[at])
	}
}

func (r onceRig) heldIDs(node int) (n int) {
	for _, s := range r.Node(node).Status().Partitions {
		n += s.MessageIDs
	}
	return n
}

func (r onceRig) leader() (member int) {
	r.Eventually(func() bool {
		for member = range r.Size() {
			for _, s := range r.Node(member).Status().Partitions {
				if s.Topic == r.topic && s.Role.IsLeader() {
					return true
				}
			}
		}
		return false
	}, "the topic has a leader")
	return member
}

func TestMessageIDsAreAppendedOnce(t *testing.T) {
	const window = 10 * time.Minute
	runOnce(t, testcluster.Options{}, stele.TopicConfig{Partitions: 3, DeduplicationWindow: window}, func(r onceRig) {
		t := r.T
		// All nodes write the same IDs at once, so batches overlap in part.
		var at [3][]stele.Position
		var duplicates [3]int
		var wg sync.WaitGroup
		for i := range at {
			wg.Go(func() { at[i], duplicates[i] = r.write(i, 0, 100*(i+1)) })
		}
		wg.Wait()
		want := at[2]
		require.Equal(t, want[:100], at[0])
		require.Equal(t, want[:200], at[1])
		require.Equal(t, 300, duplicates[0]+duplicates[1]+duplicates[2], "exactly one call per ID is no duplicate")

		r.Kill(0)
		r.requireKnown(1, want)
		r.Start(0)
		r.PowerLossAll()
		r.StartAll()
		r.requireKnown(0, want)
		r.requireStored(0, want)

		require.NoError(t, errOf(r.Node(1).SetDeduplicationWindow(t.Context(), "once", 5*time.Second)))
		r.Sleep(6 * time.Second)
		_, found := r.write(2, 0, 300)
		require.Zero(t, found, "the window has passed")
		r.Eventually(func() bool { return r.heldIDs(0)+r.heldIDs(1)+r.heldIDs(2) == 0 }, "idle partitions free their IDs")
	})
}

func TestOneMessageIDTwiceInABatch(t *testing.T) {
	runOnce(t, testcluster.Options{Nodes: 1}, stele.TopicConfig{DeduplicationWindow: time.Minute}, func(r onceRig) {
		for _, acks := range []stele.Acks{stele.AcksQuorum, stele.AcksLeader, stele.AcksNone} {
			p := r.producer(0, stele.ProducerConfig{Acks: acks})
			var first atomic.Int64
			var wg sync.WaitGroup
			for range 50 {
				wg.Go(func() {
					at, duplicate, err := p.ProduceOnce(r.T.Context(), "once", acks.String(), stele.Record{})
					assert.NoError(r.T, err)
					assert.Equal(r.T, stele.Offset(acks), at.Offset)
					if !duplicate {
						first.Add(1)
					}
				})
			}
			wg.Wait()
			require.EqualValues(r.T, 1, first.Load())
		}
	})
}

// IDs outlive their records, and reach a replica that never had those.
func TestMessageIDsSurviveTrimmingAndRebuilds(t *testing.T) {
	longtest.SkipSlow(t)
	for name, compact := range map[string]bool{"retention": false, "compaction": true} {
		t.Run(name, func(t *testing.T) {
			opts := testcluster.Options{Config: func(cfg *stele.Config) { cfg.SegmentBytes = 64 << 10 }}
			cfg := stele.TopicConfig{Replicas: 1, DeduplicationWindow: time.Hour, Compact: compact}
			if !compact {
				cfg.Retention.Bytes = 1
			}
			runOnce(t, opts, cfg, func(r onceRig) {
				t, ctx := r.T, r.T.Context()
				p, record := r.producer(0, stele.ProducerConfig{}), stele.Record{Key: []byte("k"), Value: make([]byte, 40<<10)}
				writeAll := func(want bool) {
					for i := range 10 {
						at, duplicate, err := p.ProduceOnce(ctx, "once", fmt.Sprint(i), record)
						require.NoError(t, err)
						require.Equal(t, want, duplicate)
						require.EqualValues(t, i, at.Offset)
					}
				}
				writeAll(false)
				if compact {
					require.NoError(t, r.Node(0).CompactTopic(ctx, "once"))
				}
				r.Eventually(func() bool {
					records, err := testcluster.ReadTopic(ctx, r.Node(0), "once")
					return err == nil && len(records) < 5
				}, "old records are removed")
				first := r.leader()
				require.NoError(t, errOf(r.Node(0).SetReplicas(ctx, "once", 3)))
				r.EventuallyLong(func() bool {
					info, err := r.Node(0).DescribeTopic(ctx, "once")
					return err == nil && len(info.Partitions[0].Replicas) == 3
				}, "the replicas are added")
				p = r.producer((first+1)%3, stele.ProducerConfig{})
				r.Kill(first)
				writeAll(true)
			})
		})
	}
}

func TestMessageIDsSurviveAddedPartitions(t *testing.T) {
	runOnce(t, testcluster.Options{}, stele.TopicConfig{Partitions: 2, DeduplicationWindow: 10 * time.Minute}, func(r onceRig) {
		t := r.T
		want, _ := r.write(0, 0, 60)
		for i, total := range []uint32{3, 7} {
			require.NoError(t, errOf(r.Node(i).AddPartitions(t.Context(), "once", total)))
			more, duplicates := r.write(i, len(want), len(want)+60)
			require.Zero(t, duplicates)
			want = append(want, more...)
			r.requireKnown(i+1, want)
		}
		r.requireStored(0, want)
		require.True(t, slices.ContainsFunc(want, func(at stele.Position) bool { return at.Partition == 6 }), "the new partitions are used")
	})
}

// A node that has not heard of added partitions must not write an ID where it used to belong.
func TestOutdatedMetadataCausesNoDuplicates(t *testing.T) {
	var stale atomic.Pointer[int]
	var resume chan struct{}
	opts := testcluster.Options{Applied: func(i int, group raftlog.GroupID, _ *raftlog.Entry) {
		if s := stale.Load(); s != nil && *s == i && group == raftlog.MetadataGroup {
			<-resume
		}
	}}
	runOnce(t, opts, stele.TopicConfig{DeduplicationWindow: 10 * time.Minute}, func(r onceRig) {
		behind, current := 0, r.MetadataLeader()
		for leader := r.leader(); behind == current || behind == leader; {
			behind++
		}
		want, _ := r.write(behind, 0, 10)
		resume = make(chan struct{})
		release := sync.OnceFunc(func() { close(resume) })
		defer release()
		stale.Store(&behind)
		require.NoError(r.T, errOf(r.Node(current).AddPartitions(r.T.Context(), "once", 2)))
		more, _ := r.write(current, 10, 60)
		time.AfterFunc(time.Second, release)
		r.requireKnown(behind, append(want, more...))
	})
}

func TestMessageIDsSurviveARestoreOfACompactedTopic(t *testing.T) {
	runOnce(t, testcluster.Options{Nodes: 1}, stele.TopicConfig{Compact: true, DeduplicationWindow: time.Hour}, func(r onceRig) {
		t, ctx, p := r.T, r.T.Context(), r.producer(0, stele.ProducerConfig{})
		write := func(topic, id string, want stele.Offset) {
			at, _, err := p.ProduceOnce(ctx, topic, id, stele.Record{Key: []byte("k"), Value: []byte(id)})
			require.NoError(t, err)
			require.Equal(t, want, at.Offset)
		}
		write("once", "a", 0)
		write("once", "b", 1)
		require.NoError(t, r.Node(0).CompactTopic(ctx, "once"))
		write("once", "c", 2)
		var archive bytes.Buffer
		require.NoError(t, errOf(backup.Write(ctx, r.Node(0), &archive, backup.Config{})))
		require.NoError(t, errOf(backup.Restore(ctx, r.Node(0), backup.RestoreConfig{Rename: map[string]string{"once": "again"}}, &archive)))
		write("again", "c", 2)
		write("again", "d", 3)
	})
}

func TestMessageIDsSurviveARestore(t *testing.T) {
	runOnce(t, testcluster.Options{Nodes: 1}, stele.TopicConfig{Partitions: 2, DeduplicationWindow: time.Minute}, func(r onceRig) {
		t, ctx := r.T, r.T.Context()
		r.write(0, 100, 110)
		r.Sleep(61 * time.Second)
		want, _ := r.write(0, 0, 40)
		var archives bytes.Buffer
		full, err := backup.Write(ctx, r.Node(0), &archives, backup.Config{})
		require.NoError(t, err)
		require.NoError(t, errOf(r.Node(0).AddPartitions(ctx, "once", 3)))
		more, _ := r.write(0, 40, 80)
		require.NoError(t, errOf(backup.Write(ctx, r.Node(0), &archives, backup.Config{Since: full.Cursor})))
		require.NoError(t, r.Node(0).DeleteTopic(ctx, "once"))

		require.NoError(t, errOf(backup.Restore(ctx, r.Node(0), backup.RestoreConfig{Rename: map[string]string{"once": "again"}}, &archives)))
		r.topic = "again"
		r.requireKnown(0, append(want, more...))
		_, duplicates := r.write(0, 100, 110)
		require.Zero(t, duplicates, "these had expired")
	})
}

// Other writers, and the cluster's own copies, treat the header of an ID as data.
func TestOnlyProduceOnceDeduplicates(t *testing.T) {
	cfg := stele.TopicConfig{DeduplicationWindow: time.Minute}
	runOnce(t, testcluster.Options{Nodes: 1}, cfg, func(r onceRig) {
		t, ctx, n := r.T, r.T.Context(), r.Node(0)
		require.NoError(t, errOf(n.CreateTopic(ctx, "child", cfg)))
		require.NoError(t, n.Attach(ctx, "once", "child", stele.AttachConfig{}))
		want, _ := r.write(0, 0, 1)
		copied := stele.Record{Headers: []stele.Header{{Key: "stele-message-id", Value: []byte("0")}}}
		require.NoError(t, errOf(r.producer(0, stele.ProducerConfig{}).Produce(ctx, "once", copied)))
		require.NoError(t, errOf(n.Accept(ctx, "once", copied)))
		transactor, err := n.NewTransactor(ctx, stele.TransactorConfig{})
		require.NoError(t, err)
		tx := transactor.Begin()
		require.NoError(t, errors.Join(tx.Produce(ctx, "once", copied), tx.Commit(ctx)))
		r.requireKnown(0, want)
		r.Eventually(func() bool {
			records, _ := testcluster.ReadTopic(ctx, n, "child")
			return len(records) == 4
		}, "the child has all four records")
	})
}

// A call that is canceled while the disk is full leaves its batch, and the others go on.
func TestProduceOnceWaitsForAFullDisk(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, ctx := topictest.Start(t, 1), t.Context()
		require.NoError(t, errOf(c.Node(0).CreateTopic(ctx, "once", stele.TopicConfig{DeduplicationWindow: time.Hour})))
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		write := func(id int, patience time.Duration) (bool, error) {
			ctx, cancel := context.WithTimeout(ctx, patience)
			defer cancel()
			_, duplicate, err := p.ProduceOnce(ctx, "once", fmt.Sprint(id), stele.Record{})
			return duplicate, err
		}
		require.NoError(t, errOf(write(-1, time.Minute)))
		c.FillDisk(0)
		time.Sleep(5 * time.Second)
		var wg sync.WaitGroup
		errs := make([]error, 20)
		for i := range errs {
			wg.Go(func() { _, errs[i] = write(i, time.Second+time.Duration(i%2)*time.Minute) })
		}
		time.Sleep(3 * time.Second)
		c.FreeDisk(0)
		wg.Wait()
		for i, first := range errs {
			duplicate, err := write(i, time.Minute)
			require.NoError(t, err)
			require.Equal(t, i%2 == 1, first == nil, "ID %d: %v", i, first)
			if first == nil || stele.OutcomeOf(first) != stele.OutcomeUnknown {
				require.Equal(t, first == nil, duplicate, "ID %d: %v", i, first)
			}
		}
	})
}

func TestAClockJumpDoesNotShortenTheWindow(t *testing.T) {
	runOnce(t, testcluster.Options{}, stele.TopicConfig{DeduplicationWindow: time.Minute}, func(r onceRig) {
		r.Sleep(5 * time.Second) // the nodes compare their clocks
		want, _ := r.write(0, 0, 10)
		leader := r.leader()
		r.Jump(leader, 24*time.Hour)
		more, _ := r.write(leader, 10, 20)
		r.requireKnown(leader, append(want, more...))
		r.EventuallyLong(func() bool { return r.heldIDs(leader) == 0 }, "IDs with corrected append times expire")
	})
}

// The two nodes that are up disagree, so neither learns the majority's time.
func TestAWrongClockAtStartDoesNotShortenTheWindow(t *testing.T) {
	runOnce(t, testcluster.Options{}, stele.TopicConfig{DeduplicationWindow: time.Hour}, func(r onceRig) {
		want, _ := r.write(0, 0, 10)
		for i := range 3 {
			r.Close(i)
		}
		r.Jump(0, 24*time.Hour)
		r.Start(0)
		r.Start(1)
		r.WaitReady()
		r.Eventually(func() bool {
			return r.Node(0).TransferLeadership(r.T.Context(), stele.TopicPartition{Topic: r.topic}, r.Member(0).Name) == nil
		}, "the node with the wrong clock leads")
		r.requireKnown(0, want)
	})
}

// The producer must not resend a batch once its first copy may have been forgotten.
func TestProduceOnceStopsResendingWithinTheWindow(t *testing.T) {
	runOnce(t, testcluster.Options{}, stele.TopicConfig{DeduplicationWindow: 4 * time.Second}, func(r onceRig) {
		t, leader := r.T, r.leader()
		p := r.producer(leader, stele.ProducerConfig{})
		_, _, err := p.ProduceOnce(t.Context(), "once", "a", stele.Record{})
		require.NoError(t, err)
		r.Isolate(leader)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, _, err = p.ProduceOnce(ctx, "once", "b", stele.Record{})
		require.ErrorContains(t, err, "half of the deduplication window")
		require.Equal(t, stele.OutcomeUnknown, stele.OutcomeOf(err))
		r.Rejoin(leader)
	})
}

func TestProduceOnceRefusesInvalidUse(t *testing.T) {
	runOnce(t, testcluster.Options{Nodes: 1}, stele.TopicConfig{}, func(r onceRig) {
		t, ctx, n := r.T, r.T.Context(), r.Node(0)
		requireInvalid := func(field string, err error) {
			t.Helper()
			invalid, ok := errors.AsType[*stele.InvalidError](err)
			require.True(t, ok, "%v", err)
			require.Equal(t, field, invalid.Field)
			require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
		}
		produce := func(cfg stele.ProducerConfig, id string) error {
			at, _, err := r.producer(0, cfg).ProduceOnce(ctx, "once", id, stele.Record{})
			require.Equal(t, err != nil, at.Offset == stele.NoOffset)
			return err
		}
		const field = "TopicConfig.DeduplicationWindow"
		requireInvalid(field, produce(stele.ProducerConfig{}, "a"))
		for _, window := range []time.Duration{-1, time.Millisecond, 31 * 24 * time.Hour} {
			requireInvalid(field, errOf(n.SetDeduplicationWindow(ctx, "once", window)))
			requireInvalid(field, errOf(n.CreateTopic(ctx, "other", stele.TopicConfig{DeduplicationWindow: window})))
		}
		require.NoError(t, errOf(n.SetDeduplicationWindow(ctx, "once", time.Minute)))
		requireInvalid("id", produce(stele.ProducerConfig{}, ""))
		requireInvalid("id", produce(stele.ProducerConfig{}, strings.Repeat("x", 1025)))
		requireInvalid("ProducerConfig.Name", produce(stele.ProducerConfig{Name: "writer"}, "a"))
		r.requireStored(0, nil)
		require.NoError(t, produce(stele.ProducerConfig{Anonymous: true}, strings.Repeat("x", 1024)))
	})
}

// Concurrent calls share entries as those of Produce do, and known duplicates need none.
// The cost of a record follows from that.
func TestProduceOnceSharesEntries(t *testing.T) {
	var entries, size atomic.Int64
	opts := testcluster.Options{Nodes: 1, Applied: func(_ int, group raftlog.GroupID, e *raftlog.Entry) {
		if group != raftlog.MetadataGroup {
			entries.Add(1)
			size.Add(int64(len(e.Data)))
		}
	}}
	runOnce(t, opts, stele.TopicConfig{DeduplicationWindow: time.Minute}, func(r onceRig) {
		const writers, each = 200, 5
		t, p, record := r.T, r.producer(0, stele.ProducerConfig{}), stele.Record{Value: make([]byte, 128)}
		r.Member(0).FS.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
				time.Sleep(time.Millisecond)
			}
			return nil
		})
		defer r.Member(0).FS.SetHook(nil)
		var wg sync.WaitGroup
		for w := range writers {
			wg.Go(func() {
				for i := range each {
					_, _, err := p.ProduceOnce(t.Context(), "once", fmt.Sprint(w*each+i), record)
					assert.NoError(t, err)
				}
			})
		}
		wg.Wait()
		t.Logf("%d entries of %d bytes", entries.Load(), size.Load())
		require.Less(t, entries.Load(), int64(writers*each/10))
		require.Less(t, size.Load(), int64(writers*each*(128+50)))

		entries.Store(0)
		for i := range 100 {
			_, duplicate, err := p.ProduceOnce(t.Context(), "once", fmt.Sprint(i), record)
			require.NoError(t, err)
			require.True(t, duplicate)
			r.Sleep(time.Millisecond)
		}
		require.Less(t, entries.Load(), int64(50))
	})
}

// A full partition refuses new IDs, still recognizes old ones, and recovers by itself.
func TestFullPartitionRefusesNewMessageIDs(t *testing.T) {
	longtest.Skip(t)
	const limit = 1 << 20
	opts := testcluster.Options{Nodes: 1, Config: func(cfg *stele.Config) { cfg.MemoryBytes = 128 * limit }}
	runOnce(t, opts, stele.TopicConfig{DeduplicationWindow: time.Minute}, func(r onceRig) {
		t, p := r.T, r.producer(0, stele.ProducerConfig{})
		var next, refused atomic.Int64
		var wg sync.WaitGroup
		for range 2000 {
			wg.Go(func() {
				for i := next.Add(1); i <= limit+100; i = next.Add(1) {
					if _, _, err := p.ProduceOnce(t.Context(), "once", fmt.Sprint(i), stele.Record{}); err != nil {
						assert.ErrorIs(t, err, stele.ErrDeduplicationFull)
						assert.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))
						refused.Add(1)
					}
				}
			})
		}
		wg.Wait()
		require.EqualValues(t, 100, refused.Load())
		r.PowerLossAll()
		r.StartAll()
		_, duplicates := r.write(0, 1, 11)
		require.Equal(t, 10, duplicates)
		_, _, err := r.producer(0, stele.ProducerConfig{}).ProduceOnce(t.Context(), "once", "new", stele.Record{})
		require.ErrorIs(t, err, stele.ErrDeduplicationFull)
		r.Eventually(func() bool { return r.heldIDs(0) == limit }, "all IDs are back")
		r.Sleep(time.Minute + time.Second)
		_, duplicates = r.write(0, 0, 10)
		require.Zero(t, duplicates)
	})
}
