package queue_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/topictest"
)

// roundTrip is the longest of the simulated network.
const roundTrip = 4 * time.Millisecond

// A crowd is a number of clients with one worker each, whose polls have reached the leader in their order.
type crowd struct {
	*fixture
	cluster *topictest.Cluster
	clients []*fixture
	taps    []*tap
	stops   []func()
	started chan int // the client of each job that has started
}

func withCrowd(t *testing.T, n int, test func(*crowd)) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, cluster *topictest.Cluster) {
		c := &crowd{fixture: f, cluster: cluster, started: make(chan int, 1000)}
		for range n {
			client, tap := f.onClient(cluster)
			c.clients = append(c.clients, client)
			c.taps = append(c.taps, tap)
		}

		for i, client := range c.clients {
			c.stops = append(c.stops, client.work(1, func(ctx context.Context, m stele.QueueMessage) error {
				c.started <- i
				return sleepFor(ctx, m)
			}))
			time.Sleep(roundTrip)
		}
		test(c)
	})
}

// requests returns the clients' requests since its last call.
func (c *crowd) requests() (n int64) {
	for _, tap := range c.taps {
		n += tap.calls.Swap(0)
	}
	return n
}

// timeToStart adds jobs, and returns how long it takes until all have started.
func (c *crowd) timeToStart(jobs ...stele.Record) time.Duration {
	c.produce(0, jobs...)
	began := time.Now()
	for range jobs {
		<-c.started
	}
	return time.Since(began)
}

func TestAJobWakesFewClientsAndTheyTakeTurns(t *testing.T) {
	withCrowd(t, 50, func(c *crowd) {
		const jobs = 25
		c.requests()
		workers := map[int]bool{}
		for range jobs {
			c.produce(0, stele.Record{})
			workers[<-c.started] = true
			time.Sleep(50 * time.Millisecond)
		}

		// Two clients ask for the job and poll again, and one acknowledges it.
		require.LessOrEqual(c, c.requests(), int64(jobs*(2*2+1)))
		require.Len(c, workers, jobs)
	})
}

func TestABurstReachesAllClientsAtOnce(t *testing.T) {
	withCrowd(t, 20, func(c *crowd) {
		require.Less(c, c.timeToStart(slices.Repeat(feature.Words("1s"), 20)...), 2*roundTrip)
	})
}

func TestAStreamOfJobsWaitsForNoRound(t *testing.T) {
	withCrowd(t, 20, func(c *crowd) {
		for range 20 {
			require.Less(c, c.timeToStart(feature.Words("1s")...), 2*roundTrip)
		}
	})
}

func TestAJobPassesOverClientsThatDoNotTakeIt(t *testing.T) {
	faults := map[string]func(c *crowd, i int){
		"without an idle worker": func(c *crowd, i int) { c.stops[i]() },
		"dead":                   func(c *crowd, i int) { c.clients[i].node.Abort() },
		"cut off":                func(c *crowd, i int) { c.cluster.CutClient(c.clients[i].node) },
	}
	for name, fault := range faults {
		t.Run(name, func(t *testing.T) {
			for _, want := range []struct{ clients, faulty, rounds int }{{12, 11, 0}, {20, 1, 0}, {20, 7, 1}} {
				withCrowd(t, want.clients, func(c *crowd) {
					for i := range want.faulty {
						fault(c, i)
					}
					require.Less(c, c.timeToStart(stele.Record{}), time.Duration(want.rounds)*10*time.Millisecond+2*roundTrip)
				})
			}
		})
	}
}
