package metastore

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func TestSettleStagedTopics(t *testing.T) {
	settle := func(publish bool, topics ...raftlog.Incarnation) command { return settleTopics{publish, topics} }
	v := stateV4(t, 1)
	a := stageTopic{createTopic{inc(1), "a", TopicConfig{}}}
	v.mustApply(t, a, stageTopic{createTopic{inc(2), "b", TopicConfig{}}}, addPartitions{inc(1), 2})
	require.ErrorContains(t, v.mustReject(t, createTopic{inc(3), "A", TopicConfig{}}), "unfinished restore")

	v.mustApply(t, settle(false, inc(2)))
	require.ErrorIs(t, v.mustReject(t, settle(true, inc(1), inc(2))), ErrTopicNotFound)
	require.True(t, v.wholeTopic(inc(1)).IsSystem(), "publishing is all or nothing")

	v.mustApply(t, settle(true, inc(1)), a, settle(false, inc(1)), settle(true, inc(1)))
	require.False(t, v.wholeTopic(inc(1)).IsSystem(), "late commands change nothing")
	require.Equal(t, TopicActive, v.wholeTopic(inc(1)).State)
}
