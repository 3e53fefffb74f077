package state_test

import (
	"context"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/state"
)

// within calls op with a timeout of d, by which it must have returned.
func (f fixture) within(d time.Duration, op func(context.Context) error) error {
	f.Helper()
	ctx, cancel := context.WithTimeout(f.ctx, d)
	defer cancel()
	began := time.Now()
	err := op(ctx)
	assert.LessOrEqual(f, time.Since(began), d)
	return err
}

func TestABacklogOfSlowCommandsHoldsUpNoCall(t *testing.T) {
	const commands, perCommand = 1000, 10 * time.Millisecond
	withCluster(t, 1, func(f fixture) {
		slow := func() *list { return &list{before: func(string) error { time.Sleep(perCommand); return nil }} }
		m, fast := slow(), f.open(0, new(list), state.Config{})
		r := f.open(0, m, state.Config{})
		var proposers sync.WaitGroup
		for range commands {
			proposers.Go(func() { _, err := fast.Propose(f.ctx, nil); assert.NoError(f, err) })
		}
		proposers.Wait()
		time.Sleep(time.Second)
		assert.NoError(f, f.within(2*perCommand, r.Close))
		<-r.Done()
		require.Less(f, m.applied, commands)

		ctx, cancel := context.WithTimeout(f.ctx, time.Second)
		defer cancel()
		began := time.Now()
		_, err := state.Open(ctx, f.Node(0), "list", slow(), state.Config{})
		require.ErrorIs(f, err, context.DeadlineExceeded)
		require.LessOrEqual(f, time.Since(began), time.Second+perCommand, "Open waits for one call of Apply")

		// A machine that pauses inside a batch skips and repeats nothing.
		m = slow()
		require.NoError(f, f.open(0, m, state.Config{}).Close(f.ctx))
		require.Equal(f, commands, m.applied)
	})
}

func TestASlowApplyDoesNotStopWrites(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		const proposals = 5
		released, other := make(chan struct{}), new(list)
		slow := f.open(0, &list{before: func(string) error { <-released; return nil }}, state.Config{})
		observer := f.open(0, other, state.Config{})
		var proposers sync.WaitGroup
		for i := range proposals {
			proposers.Go(func() { _, err := slow.Propose(f.ctx, nil); assert.NoError(f, err) })
			time.Sleep(5 * time.Millisecond)
			assert.NoError(f, observer.Read(f.ctx, func() { assert.Equal(f, i+1, other.applied) }))
		}
		close(released)
		proposers.Wait()
	})
}

// A stuck machine blocks in Snapshot until it is released.
type stuck struct {
	list
	released chan struct{}
}

func (s *stuck) Snapshot() (io.WriterTo, error) {
	<-s.released
	return s.list.Snapshot()
}

func TestCallsEndWhileTheMachineBlocks(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		m := &stuck{released: make(chan struct{})}
		r := f.open(0, m, state.Config{})
		for _, op := range []func(context.Context) error{
			r.Snapshot,
			func(ctx context.Context) error { return r.ReadLocal(ctx, nil) },
			func(ctx context.Context) error { return r.Read(ctx, nil) },
			func(ctx context.Context) error { _, err := r.Propose(ctx, nil); return err },
			r.Snapshot,
			r.Close,
		} {
			assert.ErrorIs(f, f.within(time.Second, op), context.DeadlineExceeded)
		}
		close(m.released)
		require.NoError(f, r.Close(f.ctx))
	})
}
