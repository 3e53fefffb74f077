package metastore

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func TestAPeerConfirmsOnlyUnchangedStates(t *testing.T) {
	active := &Topic{Incarnation: inc(1), State: TopicActive}
	deleting := &Topic{Incarnation: inc(1), State: TopicDeleting}
	other := &Topic{Incarnation: inc(2), State: TopicDeleting}

	for name, c := range map[string]struct {
		local  *Topic
		update mirrorUpdate
		want   bool
	}{
		"another topic has changed": {active, mirrorUpdate{topics: []*Topic{other}}, true},
		"listed in the same state":  {active, mirrorUpdate{complete: true, topics: []*Topic{other, active}}, true},
		"being deleted":             {active, mirrorUpdate{topics: []*Topic{deleting}}, false},
		"deleted":                   {active, mirrorUpdate{deleted: []raftlog.Incarnation{inc(1)}}, false},
		"missing from all topics":   {active, mirrorUpdate{complete: true, topics: []*Topic{other}}, false},
		"unknown on this node":      {nil, mirrorUpdate{topics: []*Topic{active}}, false},
	} {
		require.Equal(t, c.want, c.update.keepsStates(map[raftlog.Incarnation]*Topic{inc(1): c.local}), name)
	}
}
