package ingress_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A fixture is a cluster with the topics "in", "a" and "b", of one partition each.
type fixture struct {
	*feature.Fixture
	*require.Assertions
}

func run(t *testing.T, nodes int, test func(*fixture), configure ...func(*stele.Config)) {
	feature.Run(t, nodes, func(f *feature.Fixture) {
		for _, name := range []string{"in", "a", "b"} {
			f.Create(name, stele.TopicConfig{Partitions: 1})
		}
		test(&fixture{f, require.New(f)})
	}, append(configure, func(c *stele.Config) { c.Tick, c.IngressBytes = 50*time.Millisecond, 1<<20 })...)
}

func (f *fixture) accept(topic, values string) stele.Delivery {
	d, err := f.Current().Accept(f.Ctx, topic, feature.Words(values)...)
	f.NoError(err)
	return d
}

func (f *fixture) requireOutput(want string) {
	f.Equal([]string{want, want}, []string{f.Text("a"), f.Text("b")})
}
