package group_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// writeKeys writes n records to a partition of "orders".
func (f *fixture) writeKeys(partition uint32, n int, key func(i int) []byte) {
	p, err := f.node().NewProducer(stele.ProducerConfig{})
	require.NoError(f.t, err)
	defer p.Close(f.ctx)
	records := make([]stele.Record, n)
	for i := range records {
		records[i].Key = key(i)
	}
	_, err = p.ProduceTo(f.ctx, "orders", partition, records...)
	require.NoError(f.t, err)
}

// Consumers come and go gracefully, so every record is handled exactly once.
func TestConcurrentRunKeepsKeysInOrder(t *testing.T) {
	const partitions, each, concurrency = 3, 300, 8
	for seed := range uint64(longtest.Pick(3, 100)) {
		run(t, 1, partitions, func(t *testing.T, f *fixture) {
			rng := rand.New(rand.NewPCG(seed, 0))
			for p := range uint32(partitions) {
				f.writeKeys(p, each, func(int) []byte { return []byte{byte(p), byte(rng.IntN(1 + rng.IntN(20)))} })
			}
			var mu sync.Mutex
			var handled [partitions][each]int
			last, peak := map[string]stele.Offset{}, 0
			var runs sync.WaitGroup
			start := func() *stele.Consumer {
				cfg, running := stele.ConsumerConfig{Concurrency: concurrency}, 0
				if rng.IntN(2) == 0 {
					cfg.OnRevoke = func(_ context.Context, _ []stele.TopicPartition, lost bool) { assert.False(t, lost) }
				}
				c := f.join(cfg)
				runs.Go(func() {
					assert.ErrorIs(t, c.Run(f.ctx, func(_ context.Context, r stele.ConsumerRecord) error {
						mu.Lock()
						running++
						peak = max(peak, running)
						assert.True(t, last[string(r.Key)] >= 0 && last[string(r.Key)] <= r.Offset, "seed %d: out of order", seed)
						last[string(r.Key)] = -1
						mu.Unlock()
						time.Sleep(time.Duration(r.Offset*7%50) * time.Millisecond)
						mu.Lock()
						defer mu.Unlock()
						running--
						last[string(r.Key)] = r.Offset + 1
						handled[r.Partition][r.Offset]++
						return nil
					}), stele.ErrClosed)
				})
				return c
			}
			consumers := []*stele.Consumer{start()}
			for info := f.describe(); info.Lag > 0; info = f.describe() {
				mu.Lock()
				for _, p := range info.Partitions {
					require.NotContains(t, handled[p.Partition][:max(p.Offset, 0)], 0, "seed %d: committed too early", seed)
				}
				mu.Unlock()
				time.Sleep(time.Duration(rng.IntN(400)) * time.Millisecond)
				if consumers = append(consumers, start()); len(consumers) > 2 {
					require.NoError(t, consumers[0].Close(f.ctx))
					consumers = consumers[1:]
				}
			}
			for _, c := range consumers {
				require.NoError(t, c.Close(f.ctx))
			}
			runs.Wait()
			require.Equal(t, concurrency, peak)
			for p := range handled {
				for offset, n := range handled[p] {
					require.Equal(t, 1, n, "seed %d: %d/%d", seed, p, offset)
				}
			}
		})
	}
}

func TestConcurrentRunCommitsUpToAFailure(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.writeKeys(0, 30, func(i int) []byte { return fmt.Append(nil, i%3) })
		c := f.join(stele.ConsumerConfig{Concurrency: 3})
		for i, fail := range []func() error{
			func() error { return errStop },
			func() error { panic("boom") },
			func() error { runtime.Goexit(); return nil },
		} {
			at := stele.Offset(9*i + 7)
			requirePosition(t, c.Run(f.ctx, func(_ context.Context, r stele.ConsumerRecord) error {
				assert.False(t, r.Offset > at && r.Offset%3 == at%3, "a record overtook the failed one")
				if r.Offset%3 == 0 {
					time.Sleep(time.Second)
				}
				if r.Offset == at {
					return fail()
				}
				return nil
			}), 0, at)
			f.requireOffsets(at)
		}
		require.EqualValues(t, 25, f.poll(c, 5)[0].Offset)
	})
}

func TestHungHandlerHoldsUpOnlyItsPartition(t *testing.T) {
	for name, key := range map[string][]byte{"one key": []byte("k"), "no keys": nil} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, 2, func(t *testing.T, f *fixture) {
				const backlog = 12_000
				f.writeKeys(0, backlog, func(int) []byte { return key })
				c, release, done := f.join(stele.ConsumerConfig{Concurrency: 2}), make(chan struct{}), make(chan error)
				var handled [2]atomic.Int64
				go func() {
					done <- c.Run(f.ctx, func(_ context.Context, r stele.ConsumerRecord) error {
						handled[r.Partition].Add(1)
						if r.Partition == 0 && r.Offset == 0 {
							<-release
						}
						return nil
					})
				}()
				time.Sleep(time.Second)
				f.write(5, 1)
				time.Sleep(time.Second)
				f.requireOffsets(0, 5)
				require.LessOrEqual(t, handled[0].Load(), int64(10_000))
				close(release)
				f.await("the backlog", func() bool { return f.describe().Lag == 0 })
				require.EqualValues(t, backlog, handled[0].Load())
				require.NoError(t, c.Close(f.ctx))
				require.ErrorIs(t, <-done, stele.ErrClosed)
			})
		})
	}
}
