//go:build integration

package clustertest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A fixture is a cluster with the topics "in", "a" and "b", of one partition each. It
// refuses records with the value "invalid".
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
	}, append(configure, func(c *stele.Config) {
		c.Tick, c.IngressBytes = 50*time.Millisecond, 1<<20
		c.Validate = func(_ context.Context, _ string, r stele.Record) error {
			if string(r.Value) == "invalid" {
				return errors.New("invalid")
			}
			return nil
		}
	})...)
}

func (f *fixture) accept(topic, values string) stele.Delivery {
	d, err := f.Current().Accept(f.Ctx, topic, feature.Words(values)...)
	f.NoError(err)
	return d
}

func (f *fixture) transactor(cfg stele.TransactorConfig) *stele.Transactor {
	t, err := f.Current().NewTransactor(f.Ctx, cfg)
	f.NoError(err)
	return t
}

// begin returns a transaction that writes values to "a" and "b".
func (f *fixture) begin(t *stele.Transactor, values string, consumed ...stele.ConsumerRecord) *stele.Tx {
	tx := t.Begin()
	f.NoError(errors.Join(tx.Produce(f.Ctx, "a", feature.Words(values)...), tx.Produce(f.Ctx, "b", feature.Words(values)...), tx.Consumed(consumed...)))
	return tx
}

func (f *fixture) finish(tx *stele.Tx) {
	f.NoError(tx.Commit(f.Ctx))
	f.NoError(tx.Wait(f.Ctx))
}

func (f *fixture) requireOutput(want string) {
	f.Equal([]string{want, want}, []string{f.Text("a"), f.Text("b")})
}
