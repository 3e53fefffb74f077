package stele_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// seedSlowly gives a node the initial topic "orders", and a disk on which creating it takes time.
func seedSlowly(cfg *stele.Config) {
	cfg.InitialState = stele.InitialState{Topics: []stele.TopicSpec{{Name: "orders"}}}
	cfg.FS.(*simfs.FS).SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
			time.Sleep(20 * time.Millisecond)
		}
		return nil
	})
}

func TestTheFirstCallAfterOpenFindsTheInitialTopic(t *testing.T) {
	record := stele.Record{Value: []byte("x")}
	produce := func(ctx context.Context, node *stele.Node) error {
		producer, err := node.NewProducer(stele.ProducerConfig{})
		for errors.Is(err, stele.ErrNotReady) && len(node.Members()) != 1 { // only a single node need not wait
			time.Sleep(time.Millisecond)
			producer, err = node.NewProducer(stele.ProducerConfig{})
		}
		if err != nil {
			return err
		}

		_, err = producer.Produce(ctx, "orders", record)
		return err
	}
	accept := func(ctx context.Context, node *stele.Node) error {
		_, err := node.Accept(ctx, "orders", record)
		return err
	}

	for name, tc := range map[string]struct {
		nodes int
		call  func(context.Context, *stele.Node) error
	}{
		"Produce on one node":    {1, produce},
		"Accept on one node":     {1, accept},
		"Produce on three nodes": {3, produce},
		"Accept on three nodes":  {3, accept},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				r := newStartRig(t, tc.nodes)
				for i := range tc.nodes {
					r.open(i, seedSlowly)
				}

				require.NoError(t, tc.call(t.Context(), r.nodes[0]))
			})
		})
	}
}

func TestInitialStateDelaysNoStartWithoutAMajority(t *testing.T) {
	seed := func(cfg *stele.Config) {
		cfg.InitialState = stele.InitialState{Topics: []stele.TopicSpec{{Name: "orders"}}}
	}

	virtual.Test(t, func(t *testing.T) {
		r := newStartRig(t, 3)
		began := time.Now()
		for i := range 3 {
			r.open(i, seed)
		}
		require.Less(t, time.Since(began), withoutTimer)

		for _, node := range r.nodes {
			require.NoError(t, node.WaitReady(t.Context()))
		}
		r.stopAll()

		began = time.Now()
		r.open(0, seed)
		_, err := r.nodes[0].NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		require.Less(t, time.Since(began), withoutTimer)

		_, err = r.nodes[0].Accept(t.Context(), "orders", stele.Record{})
		require.NoError(t, err)
	})
}
