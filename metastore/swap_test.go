package metastore

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func TestSwapSetting(t *testing.T) {
	swap := func(from, to string, topics ...raftlog.Incarnation) command {
		return swapSetting{setSetting{"k", to}, from, settleTopics{true, topics}}
	}
	v := stateV4(t, 1)
	v.mustApply(t, setVersion{6}, stageTopic{createTopic{inc(1), "a", TopicConfig{}}}, swap("", "1"), swap("", "1"))
	require.ErrorIs(t, v.mustReject(t, swap("", "2", inc(1))), ErrStale)
	require.ErrorIs(t, v.mustReject(t, swap("1", "2", inc(1), inc(9))), ErrTopicNotFound)
	require.True(t, v.wholeTopic(inc(1)).staged)
	v.mustApply(t, swap("1", "3", inc(1)))
	require.False(t, v.wholeTopic(inc(1)).staged)
}
