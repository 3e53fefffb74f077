package archive

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
)

// requireEndWithNode starts calls that block, closes their node, and checks that they return at once.
func requireEndWithNode(f *feature.Fixture, node *stele.Node, calls map[string]func() error) {
	var running sync.WaitGroup
	closeAt := time.Now().Add(time.Second)
	for name, call := range calls {
		running.Go(func() {
			err := call()
			assert.ErrorIs(f, err, stele.ErrClosed, name)
			assert.NotEqual(f, stele.OutcomeRefused, stele.OutcomeOf(err), name)
			assert.WithinRange(f, time.Now(), closeAt, closeAt.Add(time.Second), name)
		})
	}

	time.Sleep(time.Until(closeAt))
	node.Abort()
	running.Wait()
}

func TestCallsThatWaitForTheStoreEndWithTheirNode(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 1, Config{}, func(s *site) {
		s.Write("t", 0, large(4)...)
		s.sync()
		p := s.find(Query{})
		node := s.Current()
		empty := feature.Start(s.TB, 1).Current()
		client := s.Connect()

		// A restore waits longest once it has begun to copy.
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Is("get", "-parts/") {
				return bucket.ErrDown
			}
			return do()
		})
		copyTo := func(node *stele.Node, name string) func() error {
			return func() error {
				_, err := Restore(s.Ctx, node, s.store, p, backup.RestoreConfig{Rename: map[string]string{"t": name}})
				return err
			}
		}
		requireEndWithNode(s.Fixture, client, map[string]func() error{"Restore on a client": copyTo(client, "a")})

		s.store.SetFault(bucket.Down)
		s.put("unarchived")
		requireEndWithNode(s.Fixture, node, map[string]func() error{
			"Restore":       copyTo(node, "b"),
			"Sync":          func() error { return Sync(s.Ctx, node) },
			"CheckRollback": func() error { return CheckRollback(s.Ctx, node, s.store, p, "") },
			"DeleteHistory": func() error { return errorOf(DeleteHistory(s.Ctx, node, "old", DeleteConfig{})) },
		})

		requireEndWithNode(s.Fixture, empty, map[string]func() error{
			"RestoreAuto": func() error { return RestoreAuto(s.Ctx, empty, s.store, backup.RestoreConfig{}) },
			"RestoreOnce": func() error { return RestoreOnce(s.Ctx, empty, s.store, Query{}, backup.RestoreConfig{}) },
			"Start":       func() error { return errorOf(Start(s.Ctx, empty, s.store, Config{})) },
			"backup.RestoreOnce": func() error {
				return backup.RestoreOnce(s.Ctx, empty, backup.RestoreConfig{}, func(ctx context.Context) ([]io.Reader, error) {
					<-ctx.Done()
					return nil, errors.New("no backup")
				})
			},
		})
	})
}

func TestCallsThatWaitForAQuorumEndWithTheirNode(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 3, Config{}, func(s *site) {
		node := s.Current()
		file, err := NewReader(s.Ctx, s.store, s.find(Query{}))
		require.NoError(s, err)
		defer file.Close()
		s.Kill(1)
		s.Kill(2)

		requireEndWithNode(s.Fixture, node, map[string]func() error{
			"Describe":       func() error { return errorOf(Describe(s.Ctx, node)) },
			"Disable":        func() error { return Disable(s.Ctx, node) },
			"Reinstate":      func() error { return errorOf(Reinstate(s.Ctx, node, ReinstateConfig{})) },
			"Sync":           func() error { return Sync(s.Ctx, node) },
			"backup.Write":   func() error { return errorOf(backup.Write(s.Ctx, node, io.Discard, backup.Config{})) },
			"backup.Restore": func() error { return errorOf(backup.Restore(s.Ctx, node, backup.RestoreConfig{}, file)) },
			"kv.Open":        func() error { return errorOf(kv.Open(s.Ctx, node, "s", kv.Config{})) },
			"lease.Open":     func() error { return errorOf(lease.Open(s.Ctx, node, "s", lease.Config{})) },
			"schedule.Open":  func() error { return errorOf(schedule.Open(s.Ctx, node, "s", schedule.Config{})) },
		})
	})
}

func errorOf[T any](_ T, err error) error { return err }
