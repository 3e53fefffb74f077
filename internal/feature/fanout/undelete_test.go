package fanout_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

// A node with over 256 replicas visits most of them only once a minute.
func TestUndeleteResumesWithinSeconds(t *testing.T) {
	for _, others := range []uint32{1, 260} {
		t.Run(fmt.Sprint(others), func(t *testing.T) {
			feature.Run(t, 1, func(f *feature.Fixture) {
				f.Create("others", stele.TopicConfig{Partitions: others})
				f.Create("parent", stele.TopicConfig{})
				f.Create("child", stele.TopicConfig{})
				n := f.Current()
				require.NoError(f, n.Attach(f.Ctx, "parent", "child", stele.AttachConfig{}))
				for i, name := range []string{"parent", "child"} {
					require.NoError(f, n.DeleteTopic(f.Ctx, name, stele.WithGrace(time.Hour)))
					time.Sleep(7 * time.Second)
					f.OK(n.UndeleteTopic(f.Ctx, name))
					f.Write("parent", 0, feature.Words(name)...)
					time.Sleep(3 * time.Second)
					require.Len(f, f.Read("child"), i+1, "after an undelete of the %s", name)
				}
			})
		})
	}
}
