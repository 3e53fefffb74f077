//go:build integration

package clienttest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
)

// A tripCounter measures calls on one node of a region.
type tripCounter struct {
	*region
	node           *stele.Node
	callers, calls int                // calls for each caller
	medians        map[string]float64 // in round trips, by the first cell of the manual's row
}

// countTrips returns what count has measured on the leader's node, on the two other members and on a client. One
// node leads all partitions.
func (r *region) countTrips(callers, calls int, count func(*tripCounter)) (medians [4]map[string]float64) {
	for _, name := range []string{"orders", "jobs"} {
		must(r.Node(0).CreateTopic(r.ctx, name, stele.TopicConfig{Partitions: 1}))
	}
	must(r.Node(0).CreateQueue(r.ctx, "jobs", "q", stele.QueueConfig{}))
	store := must(kv.Open(r.ctx, r.Node(0), "app", kv.Config{}))

	leader := r.MetadataLeader()
	for _, name := range []string{"orders", "jobs", store.Topic()} {
		require.NoError(r.t, r.Node(0).TransferLeadership(r.ctx, stele.TopicPartition{Topic: name}, r.Node(leader).Name()))
	}

	for i, node := range []*stele.Node{r.Node(leader), r.Node((leader + 1) % 3), r.Node((leader + 2) % 3), r.Connect()} {
		medians[i] = map[string]float64{}
		count(&tripCounter{r, node, callers, calls, medians[i]})
	}
	return medians
}

// measure notes the median duration of a call. Each call gets a key of its own.
func (c *tripCounter) measure(row string, call func(key string) error) {
	took := make([]time.Duration, c.callers*c.calls)
	var running sync.WaitGroup
	for caller := range c.callers {
		running.Go(func() {
			random := rand.New(rand.NewPCG(1, uint64(caller)))
			for i := caller * c.calls; i < (caller+1)*c.calls; i++ {
				if c.callers == 1 {
					time.Sleep(10 * nearby) // so that no call waits for the rest of another's work
				} else {
					time.Sleep(time.Duration(random.IntN(64)) * nearby / 8)
				}

				began := time.Now()
				assert.NoError(c.t, call(fmt.Sprint(c.node.Name(), row, i)), row)
				took[i] = time.Since(began)
			}
		})
	}
	running.Wait()

	slices.Sort(took)
	c.medians[row] = float64(took[len(took)/2]) / float64(nearby)
}

// countLogCalls measures the calls that need no store. It needs a single caller.
func (c *tripCounter) countLogCalls() {
	producer := must(c.node.NewProducer(stele.ProducerConfig{}))
	for i := range c.calls {
		must(producer.Produce(c.ctx, "jobs", record(i)))
	}

	q := must(c.node.OpenQueue(c.ctx, "jobs", "q"))
	var jobs []stele.QueueMessage
	c.measure("`Receive` of a job that waits", func(string) error {
		received, err := q.Receive(c.ctx, 1)
		jobs = append(jobs, received...)
		return err
	})
	c.measure("`Ack`", func(string) error {
		defer func() { jobs = jobs[1:] }()
		return q.Ack(c.ctx, jobs[0])
	})

	app := must(service.Start(c.ctx, c.node, service.Config{}, func(context.Context, *service.Service) error { return nil }))
	c.measure("`Transact` of records", func(key string) error {
		return app.Transact(c.ctx, func(ctx context.Context, tx *stele.Tx) error { return tx.Produce(ctx, "orders", record(key)) })
	})
	require.NoError(c.t, app.Stop(c.ctx))
}

// countStoreCalls measures the calls of a service that keeps its state in a store.
func (c *tripCounter) countStoreCalls() {
	producer := must(c.node.NewProducer(stele.ProducerConfig{}))
	c.measure("`Produce`", func(key string) error { return errOf(producer.Produce(c.ctx, "orders", record(key))) })

	store := must(kv.Open(c.ctx, c.node, "app", kv.Config{}))
	c.measure("`Put`", func(key string) error { return errOf(store.Put(c.ctx, key, nil)) })
	c.measure("`Get`, linearizable", func(key string) error {
		_, _, err := store.GetMany(c.ctx, key)
		return err
	})

	must(store.Commit(c.ctx, kv.Put("a", nil), kv.Put("b", nil), kv.Put("c", nil)))
	transact := func(key, third string, ops ...kv.Op) error {
		return errOf(store.Transact(c.ctx, func(ctx context.Context, tx *kv.Tx) error {
			if _, err := tx.GetMany(ctx, "a", "b", third); err != nil {
				return err
			}
			return tx.Add(append(ops, kv.Put(key, nil))...)
		}))
	}
	commit := func(key, topic string) error {
		return errOf(store.Commit(c.ctx, kv.Put(key, nil), kv.Produce(topic, record(key))))
	}
	c.measure("A store's `Transact` with one `GetMany`", func(key string) error { return transact(key, "c") })
	c.measure("The same with a job", func(key string) error { return transact(key, "c", kv.Produce("orders", record(key))) })
	c.measure("A store's `Transact` that finds a key absent", func(key string) error { return transact(key, key) })
	c.measure("`Commit` of a key and a job", func(key string) error { return commit(key, "orders") })

	var waiting sync.Map // the channel of each job's caller
	ctx, stop := context.WithCancel(c.ctx)
	var working sync.WaitGroup
	defer working.Wait()
	defer stop()
	working.Go(func() {
		q := must(c.node.OpenQueue(ctx, "jobs", "q"))
		assert.NoError(c.t, q.Work(ctx, queue.WorkConfig{Workers: c.callers}, func(ctx context.Context, job stele.QueueMessage) error {
			err := store.Once(ctx, job, "count", func(_ context.Context, tx *kv.Tx) error { return tx.Add(kv.Add("handled", 1)) })
			done, _ := waiting.Load(string(job.Value))
			done.(chan error) <- err
			return nil
		}))
	})
	c.measure("From that call until the job's `Once` returns", func(key string) error {
		done := make(chan error, 1)
		waiting.Store(key, done)
		if err := commit(key, "jobs"); err != nil {
			return err
		}
		return <-done
	})
}

// distanceTable returns the cells of the manual's table of round trips, by the first cell of their row.
func distanceTable() map[string][]string {
	page := string(must(os.ReadFile("../../../docs/sizing.md")))
	_, section, _ := strings.Cut(page, "\n## Distance\n")
	section, _, _ = strings.Cut(section, "\n#")

	table := map[string][]string{}
	for _, row := range regexp.MustCompile(`(?m)^\| (.+?) \| (\d.*) \|$`).FindAllStringSubmatch(section, -1) {
		table[row[1]] = strings.Split(row[2], " | ")
	}
	return table
}

// boundsOf parses a cell such as "2", or "2 or 3".
func boundsOf(cell string) (least, most float64) {
	words := strings.Fields(cell)
	return must(strconv.ParseFloat(words[0], 64)), must(strconv.ParseFloat(words[len(words)-1], 64))
}

func TestTheManualGivesTheRoundTripsOfCalls(t *testing.T) {
	table := distanceTable()
	inRegion(t, nearby, func(t *testing.T, r *region) {
		measured := r.countTrips(1, 5, func(c *tripCounter) {
			c.countLogCalls()
			c.countStoreCalls()
		})
		logTrips(t, measured)
		require.Len(t, table, len(measured[0]))

		for row, cells := range table {
			for node, column := range []int{0, 1, 1, 2} {
				least, most := boundsOf(cells[column])
				assert.GreaterOrEqual(t, measured[node][row], least, row)
				assert.LessOrEqual(t, measured[node][row], most, row)
			}
		}
	})
}

func logTrips(t *testing.T, m [4]map[string]float64) {
	var rows []string
	for row := range m[0] {
		rows = append(rows, fmt.Sprintf("%-58s leader %.2f, others %.2f and %.2f, client %.2f", row, m[0][row], m[1][row], m[2][row], m[3][row]))
	}
	slices.Sort(rows)
	t.Log("\n" + strings.Join(rows, "\n"))
}

func TestManyCallersAddFewRoundTrips(t *testing.T) {
	longtest.SkipSlow(t)
	table := distanceTable()
	inRegion(t, nearby, func(t *testing.T, r *region) {
		measured := r.countTrips(48, 8, (*tripCounter).countStoreCalls)
		logTrips(t, measured)

		// A call may wait for the batch before its own in each stage, which takes half of the stage's time on average, and
		// all of it at most. Callers fall into step with the batches, so a median can lie between those.
		for node, column := range []int{0, 1, 1, 2} {
			for row, got := range measured[node] {
				_, alone := boundsOf(table[row][column])
				assert.LessOrEqual(t, got, 1.75*alone+0.25, row)
			}
		}
	})
}
