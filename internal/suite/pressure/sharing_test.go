//go:build integration

package pressure

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// These tests check how different callers share a cluster that really is overloaded.

// smallDisks take about 230 calls a second.
var smallDisks = bottleneck{diskBytes: 1e6}

// overload limits the disks, and offers three times their capacity until calls are shed. It returns the capacity.
func (l *load) overload() int {
	l.call(l.Ctx)
	l.limit(smallDisks)
	l.Cleanup(func() { l.limit(bottleneck{}) })

	capacity := l.capacity(128, 4)
	l.offer(3*capacity, 10)
	return capacity
}

func TestAQuietTopicKeepsItsCallsBesideANoisyOne(t *testing.T) {
	longtest.Skip(t)
	for _, row := range []struct {
		noisyPartitions uint32
		quietRate       float64
	}{
		{1, 5},
		{1, 50},
		{partitions, 5},
		{partitions, 50},
	} {
		t.Run(fmt.Sprint(row.noisyPartitions, " partitions, ", row.quietRate, " quiet calls"), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := start(t, client, row.noisyPartitions, smallestMemory)
				c.Create("quiet", stele.TopicConfig{})
				p := c.producer(c.Current(), stele.ProducerConfig{})
				quiet := c.loadOn(p, "quiet", 0)
				noisy := &load{cluster: c}
				noisy.write = func(ctx context.Context, id int) error {
					_, err := p.Produce(ctx, orders, recordOf(id))
					return err
				}

				// The quiet topic takes part in the collapse. It can lose five seconds of calls around the limit's first
				// probe, and three more about once in two minutes. A tenth of the count must cover the first and two others.
				const seconds = 120
				var quietCalls *tally
				quiet.calls.Go(func() {
					quiet.arrive(row.quietRate, 16*time.Second, deadline)
					quietCalls = quiet.arrive(row.quietRate, seconds*time.Second, deadline)
				})
				capacity := noisy.overload()
				counts := noisy.offer(3*capacity, seconds)
				quiet.calls.Wait()
				noisy.calls.Wait()

				t.Logf("capacity %d; %d noisy calls a second succeed, and %.1f%% of the quiet ones",
					capacity, counts[success]/seconds, quietCalls.share(success))
				assert.GreaterOrEqual(t, quietCalls.share(success), 90.0)
				assert.GreaterOrEqual(t, counts[success], seconds*capacity*8/10, "useful work")
			})
		})
	}
}

func TestACanceledCallWithALongDeadlineStarvesNoPatientCaller(t *testing.T) {
	longtest.Skip(t)
	for _, w := range []way{{name: "records", writer: records}, {name: "keys", writer: keys}} {
		t.Run(w.name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				const seconds, long = 20, time.Minute
				l := &load{cluster: start(t, client, 1, smallestMemory)}
				l.writer = w.writer(l.cluster)
				defer l.calls.Wait()

				// One call is canceled during the collapse, and one under the limit.
				for _, after := range []time.Duration{9 * time.Second, 15 * time.Second} {
					l.calls.Go(func() {
						time.Sleep(after)
						ctx, cancel := context.WithTimeout(context.Background(), long)
						time.AfterFunc(300*time.Millisecond, cancel)
						l.call(ctx)
					})
				}
				capacity := l.overload()

				// A call that is held back takes longer than deadline. So do the few that meet a store's snapshot.
				var slow atomic.Int64
				for i := range seconds {
					l.calls.Go(func() {
						time.Sleep(time.Duration(i) * time.Second)
						began := time.Now()
						assert.Equal(t, success, l.call(l.Within(long)))
						if time.Since(began) >= deadline {
							slow.Add(1)
						}
					})
				}

				counts := l.offer(3*capacity, seconds)
				l.calls.Wait()
				t.Logf("calls a second: capacity %d; %d succeed; %d patient calls are slow", capacity, counts[success]/seconds, slow.Load())
				assert.LessOrEqual(t, slow.Load(), int64(seconds/5), "patient calls are held back")
				assert.GreaterOrEqual(t, counts[success], seconds*capacity*8/10, "useful work")
			})
		})
	}
}

func TestFiftySendersKeepUsefulWork(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		// The senders overshoot together now and then, so a short count varies too much.
		const seconds = 300
		l := &load{cluster: start(t, member, 1, smallestMemory)}
		l.writer = recordsOfClients(l.cluster, 50)
		defer l.calls.Wait()

		// What fifty senders have sent before their limits begin can block the disks until the 20th second.
		capacity := l.overload()
		l.offer(3*capacity, 15)

		counts := l.offer(3*capacity, seconds)
		t.Logf("calls a second: capacity %d; %d succeed, %d are shed, %d rejected and %d unknown",
			capacity, counts[success]/seconds, counts[shed]/seconds, counts[rejected]/seconds, counts[unknown]/seconds)
		assert.GreaterOrEqual(t, counts[success], seconds*capacity*7/10, "useful work")
		assert.LessOrEqual(t, counts[rejected]+counts[unknown], counts[shed]/5, "most failures are shed calls")
	})
}

func TestNoSheddingHoldsBackNoCall(t *testing.T) {
	longtest.SkipSlow(t)
	for _, caller := range []string{member, client} {
		for _, noShedding := range []bool{false, true} {
			t.Run(fmt.Sprint(caller, "/", noShedding), func(t *testing.T) {
				virtual.Test(t, func(t *testing.T) {
					const capacity = 50
					l := startIdle(t, ways[0], caller, noShedding)
					defer l.calls.Wait()

					l.limit(bottleneck{diskBytes: capacity * recordBytes})
					counts := l.offer(3*capacity, 15)
					require.Less(t, counts[success], 15*2*capacity, "there was no overload")
					require.Equal(t, noShedding, counts[shed] == 0)
				})
			})
		}
	}
}
