package metastore

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func attachedHead() topicHead {
	return topicHead{State: TopicActive, Name: "orders", Config: TopicConfig{MaxRecordBytes: MaxRecordBytes},
		links: links{300, []Attachment{{inc(7), inc(8), 299, time.Hour, 3, false}}}}
}

func TestInvalidAttachments(t *testing.T) {
	v := stateV4(t, 1)
	for i, config := range []TopicConfig{{}, {}, {}, {Partitions: 2}, {Compact: true}, {MaxRecordBytes: 9}, {MaxBatchBytes: 1 << 10}} {
		v.mustApply(t, createTopic{raftlog.Incarnation{byte(i + 1)}, fmt.Sprint("t", i), config})
	}
	link := func(parent, child byte, delay time.Duration) attach {
		return attach{raftlog.Incarnation{parent}, raftlog.Incarnation{child}, delay, 0}
	}
	v.mustApply(t, link(1, 2, 0), link(1, 2, 0), createTopic{raftlog.Incarnation{8}, "+system", TopicConfig{}})
	before := fingerprint(v)
	for c, want := range map[attach]error{
		link(3, 3, 0): ErrAttachCycle, link(2, 1, 0): ErrAttachCycle,
		link(1, 9, 0): ErrTopicNotFound, link(9, 3, 0): ErrTopicNotFound,
		link(1, 2, time.Second): ErrAttachConflict, link(3, 2, 0): ErrAttachConflict,
		link(2, 3, 0): ErrAttachConflict, link(3, 1, 0): ErrAttachConflict,
	} {
		require.ErrorIs(t, v.mustReject(t, c), want)
	}
	for c, field := range map[command]string{
		link(1, 4, 0): "TopicConfig.Partitions", link(1, 5, 0): "TopicConfig.Compact",
		link(1, 6, 0): "TopicConfig.MaxRecordBytes", link(1, 7, 0): "TopicConfig.MaxBatchBytes",
		link(1, 8, 0): "Topic.Name", addPartitions{raftlog.Incarnation{2}, 2}: "TopicConfig.Partitions",
	} {
		var bad *InvalidError
		require.ErrorAs(t, v.mustReject(t, c), &bad)
		require.Equal(t, field, bad.Field)
	}
	require.Equal(t, before, fingerprint(v))

	x := newTx(v)
	for i := range byte(MaxChildren) {
		_, err := createTopic{raftlog.Incarnation{10 + i}, fmt.Sprint("child", i), TopicConfig{}}.apply(x)
		require.NoError(t, err)
		_, err = link(1, 10+i, 0).apply(x)
		require.Equal(t, i == MaxChildren-1, err != nil)
	}
}

func TestLateAttachmentCommands(t *testing.T) {
	v := stateV4(t, 1)
	first := attach{inc(1), inc(2), 0, 0}
	v.mustApply(t, createTopic{inc(1), "a", TopicConfig{}}, createTopic{inc(2), "b", TopicConfig{}}, first, detach{inc(2), 1})
	require.ErrorIs(t, v.mustReject(t, first), ErrStale)
	v.mustApply(t, attach{inc(1), inc(2), 0, 2}, detach{inc(2), 1})
	require.Equal(t, links{3, []Attachment{{inc(1), inc(2), 3, 0, 1, false}}}, v.wholeTopic(inc(1)).links)
}

func TestSetDelay(t *testing.T) {
	v := stateV4(t, 1)
	v.mustApply(t, createTopic{inc(1), "a", TopicConfig{}}, createTopic{inc(2), "b", TopicConfig{}}, attach{inc(1), inc(2), time.Hour, 0})
	shorten := setDelay{inc(2), time.Second, 1}
	v.mustApply(t, setVersion{11})
	require.ErrorAs(t, v.mustReject(t, shorten), new(*ClusterVersionError))

	v.mustApply(t, setVersion{12}, shorten, setDelay{inc(2), time.Minute, 2})
	require.ErrorIs(t, v.mustReject(t, shorten), ErrStale, "a late duplicate")
	require.ErrorIs(t, v.mustReject(t, setDelay{inc(1), 0, 3}), ErrStale, "a parent")
	require.Equal(t, links{3, []Attachment{{inc(1), inc(2), 1, time.Minute, 1, false}}}, v.wholeTopic(inc(1)).links)
	require.NoError(t, checkInvariants(v))

	v.mustApply(t, detach{inc(2), 1})
	require.ErrorIs(t, v.mustReject(t, setDelay{inc(2), 0, 4}), ErrStale)
	require.Empty(t, v.wholeTopic(inc(1)).links.all)
}

func TestRestoredAttachment(t *testing.T) {
	v := stateV4(t, 1)
	restore := restoreAttachment{attach{inc(1), inc(2), time.Hour, 0}}
	v.mustApply(t, setVersion{5}, stageTopic{createTopic{inc(1), "a", TopicConfig{}}}, stageTopic{createTopic{inc(2), "b", TopicConfig{}}},
		createTopic{inc(3), "c", TopicConfig{}}, restore, restore)
	require.ErrorAs(t, v.mustReject(t, restoreAttachment{attach{inc(1), inc(3), 0, 0}}), new(*InvalidError))
	require.Equal(t, links{1, []Attachment{{inc(1), inc(2), 1, time.Hour, 1, true}}}, v.wholeTopic(inc(1)).links)

	v.mustApply(t, settleTopics{true, []raftlog.Incarnation{inc(1), inc(2)}}, attach{inc(1), inc(2), time.Second, 1}, restore)
	require.Equal(t, links{2, []Attachment{{inc(1), inc(2), 1, time.Second, 1, false}}}, v.wholeTopic(inc(1)).links)
	require.ErrorIs(t, v.mustReject(t, attach{inc(1), inc(2), time.Hour, 2}), ErrAttachConflict)
	require.NoError(t, checkInvariants(v))
}

func TestRandomAttachments(t *testing.T) {
	for seed := range uint64(10) {
		r, v := rand.New(rand.NewPCG(seed, 0)), stateV4(t, 1)
		for i := range byte(5) {
			v.mustApply(t, createTopic{raftlog.Incarnation{i + 1}, fmt.Sprint("t", i), TopicConfig{}})
		}
		cat, err := loadCatalog(v)
		require.NoError(t, err)
		for step := 0; step < 80 && len(cat.topics) > 0; step++ {
			a, b := cat.sorted()[r.IntN(len(cat.topics))], cat.sorted()[r.IntN(len(cat.topics))]
			choices := []command{
				attach{a.Incarnation, b.Incarnation, 0, b.links.revision}, detach{b.Incarnation, b.links.revision},
				addPartitions{a.Incarnation, 1 + r.Uint32N(3)}, topicDeleting{a.Incarnation}, topicDeleted{a.Incarnation},
			}
			x := newTx(v)
			_, _, err := decide(x, choices[r.IntN(min(1+step/10, len(choices)))])
			require.NoError(t, err)
			require.NoError(t, cat.apply(x.changes, x.summary()))
			v.commit(x)
			require.NoError(t, checkInvariants(v))
			loaded, err := loadCatalog(v)
			require.NoError(t, err)
			require.Equal(t, loaded, cat)
		}
	}
}
