package insync

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
)

// Node 3 has joined. The topic's partitions are on node 1, on nodes 1 and 2, and on nodes 1 and 3.
func TestDueCopies(t *testing.T) {
	self := func(v *View) *metastore.Liveness { return &v.Members[2].Liveness }
	for name, tc := range map[string]struct {
		change func(*View)
		due    string
	}{
		"growing":               {func(*View) {}, "[t/0 t/1]"},
		"the count was chosen":  {func(v *View) { v.Topics[0].MinReplicas = 0 }, "[]"},
		"two replicas suffice":  {func(v *View) { v.Topics[0].Config.Replicas = 2 }, "[t/0]"},
		"topic is deleted":      {func(v *View) { v.Topics[0].State = metastore.TopicDeleting }, "[]"},
		"a source is dead":      {func(v *View) { v.Members[1].Liveness.Dead = true }, "[t/0]"},
		"a source is silent":    {func(v *View) { v.Members[0].Liveness.Impairment = metastore.Unreachable }, "[t/0 t/1]"},
		"it drains":             {func(v *View) { self(v).Departure = metastore.Drains }, "[]"},
		"its disk is full":      {func(v *View) { self(v).Impairment = metastore.DiskFull }, "[]"},
		"its disk has stalled":  {func(v *View) { self(v).Impairment = metastore.DiskFailing }, "[t/0 t/1]"},
		"its dead mark remains": {func(v *View) { self(v).Dead = true }, "[t/0 t/1]"},

		"it is not counted yet": {func(v *View) {
			self(v).Impairment = metastore.NeverReached
			v.Topics[0].Config.Replicas = 2
		}, "[t/0 t/1]"},
		"its copy has only begun": {func(v *View) {
			v.Topics[0].Partitions[0].Target = &metastore.Target{Add: metastore.Assignment{Replica: 9, Node: 3}}
		}, "[t/0 t/1]"},
	} {
		v := cluster(3, nodes{1}, nodes{1, 2}, nodes{1, 3})
		v.Topics[0].MinReplicas = 1
		v.Topics[0].Config.Replicas = 3
		tc.change(&v)

		require.Equal(t, tc.due, fmt.Sprint(dueCopies(v, 3)), name)
	}
}

func TestTheReasonNamesAStuckCopyFirst(t *testing.T) {
	v := cluster(2, nodes{1}, nodes{1})
	v.Topics[0].MinReplicas = 1
	v.Topics[0].Config.Replicas = 2
	require.Equal(t, "2 partition(s) still have too few replicas, such as t/0", describeCopies(dueCopies(v, 2)))

	v.Topics[0].Partitions[1].Target = &metastore.Target{Stuck: true}
	require.Equal(t, "2 partition(s) still have too few replicas, such as t/1, whose move is stuck", describeCopies(dueCopies(v, 2)))
}
