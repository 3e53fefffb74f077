//go:build integration

package clustertest

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// Property: T5
func TestConditionalAppendsRace(t *testing.T) {
	for seed := range *seeds {
		run(t, testcluster.Options{Seed: seed}, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
			type attempt struct {
				at  stele.Offset
				err error
			}
			var attempts sync.Map // by value
			var writers sync.WaitGroup
			f.Net.SetFaults(transport.Faults{MinLatency: time.Millisecond, MaxLatency: 5 * time.Millisecond, CallLoss: 0.03})
			for i := range 6 {
				p := f.producer(i%3, stele.ProducerConfig{Anonymous: i >= 3})
				for j := range 3 { // they share a queue; the last has no condition
					writers.Go(func() {
						var next stele.Offset
						for k := range 15 {
							r := stele.Record{Value: fmt.Append(nil, i, j, k)}
							a := attempt{at: next + stele.Offset(k%3)} // some expect a future offset
							if j < 2 {
								a.err = p.ProduceIf(f.ctx, tp, a.at, r)
							} else if _, err := p.Produce(f.ctx, tp.Topic, stele.Record{}); errors.Is(err, stele.ErrRefused) {
								t.Error(err)
							} else {
								continue
							}
							if conflict, ok := errors.AsType[*stele.ConflictError](a.err); ok {
								next = conflict.Next
							}
							attempts.Store(string(r.Value), a)
						}
					})
				}
			}
			f.Sleep(50 * time.Millisecond)
			leader := f.leader()
			f.Isolate(leader)
			f.Sleep(3 * time.Second)
			f.Rejoin(leader)
			writers.Wait()

			won, end := 0, f.reader(0, stele.FromEnd()).Offset()
			for r, err := range f.reader(0, stele.FromStart()).Records(f.ctx) {
				require.NoError(t, err)
				if r.Value != nil {
					a, first := attempts.LoadAndDelete(string(r.Value))
					require.True(t, first, "seed %d: duplicate", seed)
					require.Equal(t, a.(attempt).at, r.Offset, "seed %d", seed)
					if err := a.(attempt).err; err != nil {
						require.ErrorIs(t, err, stele.ErrOutcomeUnknown, "seed %d", seed)
					}
					won++
				}
				if r.Offset == end-1 {
					break
				}
			}
			require.NotZero(t, won)
			for value, a := range attempts.Range {
				require.Error(t, a.(attempt).err, "seed %d: %s is missing", seed, value)
			}
		})
	}
}
