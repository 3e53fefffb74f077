package kafka

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func elapsed(f func()) time.Duration {
	began := time.Now()
	f()
	return time.Since(began)
}

// noise returns n records that do not compress.
func noise(n, size int) []stele.Record {
	records, source := valuesOf(n, size), rand.NewChaCha8([32]byte{})
	for _, r := range records {
		_, _ = source.Read(r.Value)
	}
	return records
}

// stall announces a Produce request and sends a part of it. It returns a function that
// reports whether the server has closed the connection.
func (f *fixture) stall(size, sent int) (closed func() bool) {
	c, done := f.dial(0), make(chan struct{})
	go func() {
		_, _ = c.Write(append(be.AppendUint32(nil, uint32(size)), make([]byte, sent)...))
		_, _ = io.Copy(io.Discard, c)
		close(done)
	}()
	synctest.Wait()
	return func() bool {
		synctest.Wait()
		select {
		case <-done:
			return true
		default:
			return false
		}
	}
}

func TestStalledRequestsDelayNobody(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{MemoryBytes: 8 << 20}, 0)
		c := f.dial(0)
		send := func(size int) time.Duration {
			return elapsed(func() { require.Zero(t, c.produce("t", batchOf(valuesOf(1, size)...)).code) })
		}
		send(1)
		var announced []func() bool
		for range 20 {
			announced = append(announced, f.stall(97<<20, 100))
		}
		large := f.stall(6<<20, 5<<20)
		require.Less(t, send(2000)+send(1<<20), stallTimeout/4)
		require.False(t, large())

		// Now the budget is full too.
		for range 20 {
			f.stall(300<<10, 290<<10)
		}
		require.Less(t, send(2000), stallTimeout/4)
		require.Less(t, send(1<<20), 4*stallTimeout)
		require.True(t, large())
		for _, closed := range announced {
			require.False(t, closed(), "it holds no memory")
		}
	})
}

func TestUnreadResponsesDelayNobody(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{MemoryBytes: 8 << 20}, 0)
		f.create("large", stele.TopicConfig{})
		c := f.dial(0)
		require.Zero(t, c.produce("t", batchOf(noise(300, 1000)...)).code)
		require.Zero(t, c.produce("large", batchOf(noise(1, 1500<<10)...)).code)
		for range 40 {
			f.dial(0).send(fetchRequest("t", 0))
			synctest.Wait()
		}
		require.Zero(t, elapsed(func() { require.Positive(t, countOf(fetched(c.do(fetchRequest("t", 0)))[0])) }))

		// A record that needs more than is left gets the memory of stalled clients.
		f.dial(0).send(fetchRequest("large", 0))
		synctest.Wait()
		took := elapsed(func() { require.Equal(t, 1, countOf(fetched(c.do(fetchRequest("large", 0)))[0])) })
		require.GreaterOrEqual(t, took, stallTimeout, "the limit was not enforced")
		require.Less(t, took, 2*stallTimeout)
		synctest.Wait()
		require.Greater(t, countOf(fetched(c.do(fetchRequest("t", 0)))[0]), 200)
	})
}

func TestWaitingCommitsAreStoredTogether(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		const commits = 200
		slow := make(chan time.Duration, 1)
		var batches atomic.Int32
		f.serve(Config{Authorize: func(_ context.Context, a Access) bool {
			if a.Group != "" {
				batches.Add(1)
			}
			if a.Topic != "" && len(slow) > 0 { // stands for a slow write
				time.Sleep(<-slow)
			}
			return true
		}}, 0)
		a := &consumer{client: f.dial(0)}
		form(t, a)
		require.Zero(t, a.commit(0))
		batches.Store(0)
		slow <- time.Second
		commit, heartbeat := commitRequest(a.id, a.generation, 0), &kmsg.HeartbeatRequest{Group: "g", MemberID: a.id, Generation: a.generation}
		for i := range commits {
			commit.Topics[0].Partitions[0].Offset = int64(i + 1)
			a.send(commit)
		}
		a.send(heartbeat)
		for range commits {
			require.Zero(t, a.receive(commit).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
		}
		require.Zero(t, a.receive(heartbeat).(*kmsg.HeartbeatResponse).ErrorCode)
		require.EqualValues(t, commits, f.group(0).Partitions[0].Offset)
		require.Less(t, batches.Load(), int32(5))

		// Heartbeats count when they arrive.
		slow <- 9 * time.Second
		a.send(commit)
		for range 8 {
			time.Sleep(time.Second)
			a.send(heartbeat)
		}
		require.Zero(t, a.receive(commit).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
	})
}

// TestClaimsNeverDeadlock has claims grow in steps beyond the whole budget.
func TestClaimsNeverDeadlock(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		m := newMemory(1 << 20)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		var claims sync.WaitGroup
		for seed := range uint64(30) {
			claims.Go(func() {
				rng, c := rand.New(rand.NewPCG(seed, 0)), &claim{on: m, by: new(conn)}
				for range 10 {
					for n, size := freeBytes, rng.IntN(2<<20); n < size; n *= 2 {
						err := c.grow(ctx, n)
						m.mu.Lock()
						if err != nil || m.used > m.size {
							t.Errorf("seed %d: %d bytes in use: %v", seed, m.used, err)
						}
						m.mu.Unlock()
						time.Sleep(time.Duration(rng.IntN(10)) * time.Millisecond)
					}
					c.shrink(0)
				}
			})
		}
		claims.Wait()
		require.Zero(t, m.used)
	})
}

func TestFrameSizes(t *testing.T) {
	sizes := map[int]int{}
	for n := 0; n < 32<<20; n += 1 + n/100 {
		class, size := classOf(n)
		require.True(t, class >= 0 && size >= n && size <= max(n, minFrame)*5/4 && (sizes[class] == 0 || sizes[class] == size), n)
		sizes[class] = size
	}
}

func TestDeclaredSizeIsRefusedWithoutWork(t *testing.T) {
	batch := batchOf(valuesOf(1, 1<<16)...)
	for _, codec := range []int{codecGzip, codecSnappy, codecZstd} {
		var d decompressor
		src := compressed(batch, codec)[batchHeader:]
		if codec == codecZstd { // only a frame that is encoded at once declares its size
			w, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
			src = w.EncodeAll(batch[batchHeader:], nil)
		}
		_, err := d.decompress(codec, src, len(batch)-batchHeader-1)
		require.ErrorIs(t, err, errExpands)
		require.Zero(t, cap(d.out), codec)
		out, err := d.decompress(codec, src, len(batch)-batchHeader)
		require.NoError(t, err)
		require.True(t, bytes.Equal(batch[batchHeader:], out))
	}
}
