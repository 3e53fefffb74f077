package kafka

import (
	"context"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// pairs splits "name=value name=value".
func pairs(configs string) map[string]string {
	all := map[string]string{}
	for _, pair := range strings.Fields(configs) {
		name, value, _ := strings.Cut(pair, "=")
		all[name] = value
	}
	return all
}

func creation(name, configs string) kmsg.CreateTopicsRequestTopic {
	in := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: -1, ReplicationFactor: -1}
	for name, value := range pairs(configs) {
		in.Configs = append(in.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: &value})
	}
	return in
}

func (c *client) createTopic(name, configs string) int16 {
	return c.do(&kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{creation(name, configs)}}).(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode
}

func (c *client) alterTopic(name string, op kmsg.IncrementalAlterConfigOp, configs string) int16 {
	in := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: name}
	for name, value := range pairs(configs) {
		in.Configs = append(in.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Op: op, Value: &value})
	}
	return c.do(&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{in}}).(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode
}

// requireOverrides checks the configurations that are not defaults.
func (c *client) requireOverrides(name, want string) {
	c.t.Helper()
	req := &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: name}}}
	got := map[string]string{}
	for _, s := range c.do(req).(*kmsg.DescribeConfigsResponse).Resources[0].Configs {
		if s.Source != kmsg.ConfigSourceDefaultConfig {
			got[s.Name] = *s.Value
		}
	}
	require.Equal(c.t, pairs(want), got)
}

// cleanup returns the native settings that remove a topic's records.
func (f *fixture) cleanup(name string) stele.TopicConfig {
	t, err := f.Node(0).DescribeTopic(f.ctx, name)
	require.NoError(f.t, err)
	c := t.Config
	return stele.TopicConfig{Retention: c.Retention, Compact: c.Compact, TombstoneAge: c.TombstoneAge, MinCompactionLag: c.MinCompactionLag, MaxCompactionLag: c.MaxCompactionLag}
}

const day = 24 * time.Hour

func TestTopicsAppearOnFirstUse(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fixture) {
		f.serve(Config{AutoCreateTopics: true, DefaultPartitions: 2, Authorize: func(_ context.Context, a Access) bool {
			return a.Topic != "secret" && (a.Topic != "denied" || a.Operation != Create)
		}}, 0)
		f.serve(Config{}, 1)
		ask := func(node int, version int16, allow bool, name string) kmsg.MetadataResponseTopic {
			req := &kmsg.MetadataRequest{Version: version, AllowAutoTopicCreation: allow, Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}
			return f.dial(node).do(req).(*kmsg.MetadataResponse).Topics[0]
		}
		require.Equal(t, errUnknownTopicOrPartition, ask(1, 9, true, "off").ErrorCode)
		require.Equal(t, errUnknownTopicOrPartition, ask(0, 9, false, "unwanted").ErrorCode)
		require.Equal(t, errTopicAuthorizationFailed, ask(0, 9, true, "secret").ErrorCode)
		require.Equal(t, errTopicAuthorizationFailed, ask(0, 9, true, "denied").ErrorCode)
		require.Equal(t, errInvalidTopic, ask(0, 9, true, "+coord").ErrorCode)
		require.Len(t, ask(0, 9, true, "new").Partitions, 2)
		require.Equal(t, errInvalidTopic, ask(0, 9, true, "NEW").ErrorCode)
		require.Len(t, ask(0, 3, false, "old").Partitions, 2, "this version cannot opt out")
		all, err := f.Node(0).ListTopics(f.ctx)
		require.NoError(t, err)
		require.Len(t, all, 3)

		f.dial(0).do(deleteRequest("new"))
		require.Equal(t, errUnknownTopicOrPartition, ask(0, 9, true, "new").ErrorCode)
		time.Sleep(deletionMemory)
		require.Len(t, ask(0, 9, true, "new").Partitions, 2)
	})
}

func TestTopicConfigurations(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c := f.dial(0)
		for i, tc := range []struct {
			configs string
			native  stele.TopicConfig
		}{
			{"cleanup.policy=delete segment.bytes=52428800 retention.ms=-1 message.timestamp.type=CreateTime", stele.TopicConfig{}},
			{"cleanup.policy=compact,delete retention.ms=172800000", stele.TopicConfig{Compact: true, TombstoneAge: day, Retention: stele.Retention{Age: 2 * day}}},
			{"cleanup.policy=delete,compact", stele.TopicConfig{Compact: true, TombstoneAge: day, Retention: stele.Retention{Age: forever}}},
			{"cleanup.policy=compact min.compaction.lag.ms=60000 max.compaction.lag.ms=3600000 delete.retention.ms=0 retention.ms=5000",
				stele.TopicConfig{Compact: true, TombstoneAge: time.Second, MinCompactionLag: time.Minute, MaxCompactionLag: time.Hour}},
			{"retention.ms=100 retention.bytes=0 segment.ms=100 delete.retention.ms=5 min.compaction.lag.ms=7", stele.TopicConfig{Retention: stele.Retention{Age: time.Second, Bytes: 1}}},
			{"retention.ms=9223372036854775807 retention.bytes=9223372036854775807 min.cleanable.dirty.ratio=0.01 max.message.bytes=100", stele.TopicConfig{}},
			{"min.insync.replicas=2 compression.type=lz4 unclean.leader.election.enable=true max.message.bytes=1048576", stele.TopicConfig{}},
			{"remote.copy.lag.ms=-1 remote.copy.lag.bytes=1000 max.decompressed.message.bytes=131072 errors.deadletterqueue.group.enable=true", stele.TopicConfig{}},
			{"cleanup.policy=compact segment.bytes=200", stele.TopicConfig{Compact: true, TombstoneAge: day, MaxCompactionLag: time.Second}},
		} {
			name := itoa(int64(i))
			require.Zero(t, c.createTopic(name, tc.configs), tc.configs)
			c.requireOverrides(name, tc.configs)
			require.Equal(t, tc.native, f.cleanup(name), tc.configs)
		}
		for _, bad := range []string{
			"unknown=1", "retention.ms=-2", "retention.ms=soon", "cleanup.policy=shred", "compression.type=rar", "remote.storage.enable=true",
			"max.message.bytes=20000000", "min.cleanable.dirty.ratio=NaN", "min.compaction.lag.ms=2 max.compaction.lag.ms=1",
			"remote.copy.lag.ms=-2", "remote.copy.lag.bytes=-2", "max.decompressed.message.bytes=-1", "errors.deadletterqueue.group.enable=1",
			"leader.replication.throttled.replicas=" + strings.Repeat("1", 5000),
		} {
			require.Equal(t, errInvalidConfig, c.createTopic("bad", bad), bad)
			require.Equal(t, errInvalidConfig, c.alterTopic("t", kmsg.IncrementalAlterConfigOpSet, bad), bad)
		}
		twice := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{creation("twice", ""), creation("twice", "")}}
		require.Equal(t, errInvalidRequest, c.do(twice).(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode)

		c.requireOverrides("t", "")
		require.Zero(t, c.alterTopic("t", kmsg.IncrementalAlterConfigOpSet, "cleanup.policy=compact retention.ms=5000 segment.ms=9"))
		require.Zero(t, f.cleanup("t").Retention)
		require.Zero(t, c.alterTopic("t", kmsg.IncrementalAlterConfigOpAppend, "cleanup.policy=delete"))
		require.Equal(t, stele.TopicConfig{Compact: true, TombstoneAge: day, MaxCompactionLag: 9 * time.Millisecond, Retention: stele.Retention{Age: 5 * time.Second}}, f.cleanup("t"))
		_, err := f.Node(0).SetRetention(f.ctx, "t", stele.Retention{Bytes: 77})
		require.NoError(t, err)
		c.requireOverrides("t", "cleanup.policy=compact,delete retention.bytes=77 segment.ms=9")
		require.Zero(t, c.alterTopic("t", kmsg.IncrementalAlterConfigOpSubtract, "cleanup.policy=compact"))
		require.Zero(t, c.alterTopic("t", kmsg.IncrementalAlterConfigOpDelete, "segment.ms"))
		c.requireOverrides("t", "cleanup.policy=delete retention.bytes=77")
		require.Equal(t, errInvalidConfig, c.alterTopic("t", kmsg.IncrementalAlterConfigOpAppend, "retention.ms=1"))
		c.do(&kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t"}}})
		c.requireOverrides("t", "")
		require.Zero(t, f.cleanup("t"))

		grow := &kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "1", Count: 2}}}
		require.Zero(t, c.do(grow).(*kmsg.CreatePartitionsResponse).Topics[0].ErrorCode)
		f.Leader("1", 1)
		require.Equal(t, outcome{0, 0}, outcomeOf(c.do(produceRequest("1", 1, batchOf(valuesOf(1, 1)...)))))

		all := produceRequest("6", 0, batchOf(valuesOf(1, 1)...))
		require.Equal(t, outcome{-1, errNotEnoughReplicas}, outcomeOf(c.do(all)))
		all.Acks = 1
		require.Equal(t, outcome{0, 0}, outcomeOf(c.do(all)))
	})
	inSync := func(n string) error {
		_, err := configure(stele.TopicConfig{}, 3, func(o overrides) error { return o.change(kmsg.IncrementalAlterConfigOpSet, minInSync, &n) })
		return err
	}
	require.NoError(t, inSync("2"))
	require.ErrorContains(t, inSync("3"), "2 of 3 replicas")
}

func TestSizeLimitAppliesToTheBatchAsSent(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c, exact := f.dial(0), batchOf(valuesOf(3, 1000)...)
		require.Zero(t, c.createTopic("json", "max.message.bytes="+itoa(int64(len(exact)))))
		require.Equal(t, outcome{0, 0}, c.produce("json", exact))
		require.Equal(t, outcome{-1, errMessageTooLarge}, c.produce("json", batchOf(valuesOf(1, len(exact))...)))
		require.Equal(t, outcome{3, 0}, c.produce("json", compressed(batchOf(valuesOf(13, 100_000)...), codecZstd)))
		require.Equal(t, outcome{16, 0}, c.produce("json", compressed(batchOf(valuesOf(1, 1_300_000)...), codecZstd)))
		require.Equal(t, outcome{-1, errMessageTooLarge}, c.produce("t", compressed(batchOf(valuesOf(17, 1<<20)...), codecZstd)))
		require.Zero(t, c.alterTopic("json", kmsg.IncrementalAlterConfigOpSet, "max.message.bytes=10000"))
		require.Equal(t, outcome{17, 0}, c.produce("json", batchOf(valuesOf(1, len(exact))...)))
	})
}

func (c *client) seek(name string, timestamp int64) match {
	req := &kmsg.ListOffsetsRequest{Topics: []kmsg.ListOffsetsRequestTopic{{Topic: name, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: timestamp}}}}}
	p := c.do(req).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
	require.Zero(c.t, p.ErrorCode)
	return match{storage.Offset(p.Offset), p.Timestamp}
}

func TestListOffsetsSearchesTimestamps(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c, random := f.dial(0), rand.New(rand.NewPCG(1, 2))
		require.Equal(t, noMatch, c.seek("t", 0))
		require.Equal(t, noMatch, c.seek("t", newestRecord))
		var all []match
		for round := range 30 {
			records := valuesOf(5, 10_000)
			for i := range records {
				records[i].Timestamp = time.Now().Add(time.Duration(random.IntN(600)-300) * time.Second)
				all = append(all, match{storage.Offset(5*round + i), records[i].Timestamp.UnixMilli()})
			}
			require.Zero(t, c.produce("t", batchOf(records...)).code)
			time.Sleep(10 * time.Second)
			if round == 20 {
				require.NoError(t, f.Node(0).DeleteRecords(f.ctx, stele.TopicPartition{Topic: "t"}, 42))
				all = all[42:]
			}
			target, first, newest := time.Now().UnixMilli()+random.Int64N(800_000)-500_000, noMatch, noMatch
			for _, m := range all {
				if first == noMatch && m.timestamp >= target {
					first = m
				}
				if m.timestamp > newest.timestamp {
					newest = m
				}
			}
			require.Equal(t, first, c.seek("t", target), "round %d", round)
			require.Equal(t, newest, c.seek("t", newestRecord), "round %d", round)
		}
	})
}

// TestTimeIndexNeverSkipsAMatch adds overlapping spans, more than the index keeps.
func TestTimeIndexNeverSkipsAMatch(t *testing.T) {
	random, stamps := rand.New(rand.NewPCG(3, 4)), make([]int64, 3000)
	for i := range stamps {
		stamps[i] = int64(i + random.IntN(100))
	}
	var x timeIndex
	skipped := storage.Offset(0)
	for range 3000 {
		s := span{from: storage.Offset(random.IntN(len(stamps) - 8))}
		s.to = s.from + 1 + storage.Offset(random.IntN(8))
		for _, ms := range stamps[s.from:s.to] {
			s.newest = max(s.newest, ms)
		}
		x.add(ext.Partition{}, s, 0)
		target := int64(s.from) + random.Int64N(200)
		to, _ := x.skip(ext.Partition{}, s.from, target)
		for _, ms := range stamps[s.from:to] {
			require.Less(t, ms, target)
		}
		skipped += to - s.from
	}
	require.Positive(t, skipped)
	require.Len(t, x.spans[ext.Partition{}], maxSpans)
}

func TestTimestampConfigurations(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c := f.dial(0)
		at := func(d time.Duration) stele.Record { return stele.Record{Timestamp: time.Now().Add(d)} }
		require.Zero(t, c.createTopic("near", "message.timestamp.before.max.ms=60000 message.timestamp.after.max.ms=1000"))
		require.Equal(t, outcome{0, 0}, c.produce("near", batchOf(at(-50*time.Second), stele.Record{})))
		require.Equal(t, outcome{-1, errInvalidTimestamp}, c.produce("near", batchOf(at(-70*time.Second))))
		p := c.do(produceRequest("near", 0, batchOf(at(0), at(2*time.Second)))).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
		require.Equal(t, errInvalidTimestamp, p.ErrorCode)
		require.EqualValues(t, 1, p.ErrorRecords[0].RelativeOffset)

		require.Zero(t, c.createTopic("log", "message.timestamp.type=LogAppendTime"))
		var appended []int64
		for range 2 {
			before := time.Now().UnixMilli()
			p = c.do(produceRequest("log", 0, batchOf(at(-time.Hour), at(time.Hour)))).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
			require.InDelta(t, before, p.LogAppendTime, 1000)
			require.Zero(t, p.LogStartOffset)
			appended = append(appended, p.LogAppendTime)
			time.Sleep(2 * time.Second)
		}
		rest := fetched(c.do(fetchRequest("log", 0)))[0].RecordBatches
		for _, want := range appended {
			var b kmsg.RecordBatch
			require.NoError(t, b.ReadFrom(rest))
			require.Equal(t, []int64{attrAppendTime, 2, want}, []int64{int64(b.Attributes), int64(b.NumRecords), b.MaxTimestamp})
			rest = rest[offLeaderEpoch+b.Length:]
		}
		require.Equal(t, match{2, appended[1]}, c.seek("log", appended[0]+1))
		require.Equal(t, match{2, appended[1]}, c.seek("log", newestRecord))
	})
}

func TestATopicWhoseQueueHasLimitsKeepsOnePartition(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c := f.dial(0)
		require.Zero(t, c.createTopic("sends", ""))
		_, err := f.Node(0).CreateQueue(f.ctx, "sends", "mailer", stele.QueueConfig{Rate: 100})
		require.NoError(t, err)

		grow := &kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "sends", Count: 2}}}
		refusal := c.do(grow).(*kmsg.CreatePartitionsResponse).Topics[0]
		require.Equal(t, errInvalidRequest, refusal.ErrorCode)
		require.Contains(t, *refusal.ErrorMessage, "one leader must see all of its jobs")

		topic, err := f.Node(0).DescribeTopic(f.ctx, "sends")
		require.NoError(t, err)
		require.Len(t, topic.Partitions, 1)
	})
}
