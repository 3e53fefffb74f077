package admin_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
)

func TestDeadLettersOneByOne(t *testing.T) {
	withHost(t, func(h *host) {
		const path = "/topics/t/queues/q"
		h.Create("t", stele.TopicConfig{})
		h.Create("dead", stele.TopicConfig{})
		q, err := h.Node(0).CreateQueue(h.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 1})
		require.NoError(h, err)
		h.Write("t", 0, feature.Keyed("a b c d e f")...)
		ctx, stop := context.WithCancel(h.Ctx)
		var worker sync.WaitGroup
		worker.Go(func() {
			_ = q.Run(ctx, func(_ context.Context, m stele.QueueMessage) error {
				return errors.New([]string{"status 500", "status 410"}[m.Offset%2])
			})
		})
		h.Until("six letters", func() bool { return len(h.Read("dead")) == 6 })
		stop()
		worker.Wait()
		failed := time.Now()
		require.Equal(h, new(api.Letters(6)), get[api.QueueList](h, "GET /queues").Queues[0].WaitingLetters, "before the periodic count")
		list := func(query string) (text string) {
			for _, l := range get[api.Page[api.DeadLetter]](h, "GET "+path+"/dead-letters?"+query).Items {
				require.WithinDuration(h, failed, l.Failed, time.Second)
				text += fmt.Sprintf("%s:%.3s ", *l.Key, l.State)
			}
			return strings.TrimSpace(text)
		}
		require.Equal(h, "b:exh d:exh f:exh", list("error=410"))
		require.Equal(h, "c:exh", list("key=c"))
		require.Empty(h, list("key=c&error=410"))

		time.Sleep(time.Minute)
		for _, step := range []struct {
			request          string
			settled, waiting int64
		}{
			{"redrive?offset=1", 1, 5}, {"redrive?offset=1", 0, 5}, {"discard?offset=2", 1, 4}, {"discard?offset=2", 0, 4},
			{"discard?error=410", 2, 2}, {"redrive?key=e", 1, 1}, {"redrive", 1, 0}, {"discard?all=true", 0, 0},
		} {
			effect := get[api.Effect](h, "POST /dry-run"+path+"/"+step.request)
			require.Equal(h, []any{step.settled, step.settled == 0}, []any{effect.Counts[0].N, effect.Harmless}, step.request)
			require.EqualValues(h, step.settled, get[api.Redriven](h, "POST "+path+"/"+step.request).Letters, step.request)
			require.EqualValues(h, step.waiting, *get[api.QueueList](h, "GET /queues").Queues[0].WaitingLetters, step.request)
			status := get[api.Queue](h, "GET "+path)
			require.Equal(h, []int64{step.waiting, 6}, []int64{int64(*status.WaitingLetters), status.DeadLettered}, step.request)
		}
		require.Equal(h, "a:red b:red c:dis d:dis e:red f:dis", list("all=true"))
		require.Equal(h, "a b c d e f b e a", h.RawText("t"))

		for _, request := range []string{
			"discard", "discard?all=true&key=a", "discard?offset=2&error=500", "discard?offset=1", "discard?offset=6", "redrive?offset=2", "redrive?offset=1&key=b", "redrive?key=",
		} {
			for _, prefix := range []string{"", api.DryRun} {
				status, body := h.do("POST "+prefix+path+"/"+request, bearer)
				require.Equal(h, 400, status, "%s %s: %s", prefix, request, body)
			}
		}
	})
}

// The cost of a page is what the process allocates for it.
func TestLatePagesCostNoMoreThanEarlyOnes(t *testing.T) {
	longtest.SkipSlow(t)
	withHost(t, func(h *host) {
		const n = 6000
		node, records := h.Node(0), feature.Words(feature.Count(0, n))
		h.Create("t", stele.TopicConfig{Partitions: 3})
		h.Write("t", 0, records[:n/2]...)
		h.Write("t", 2, records[n/2:]...)
		h.OK(node.CreateQueue(h.Ctx, "t", "waiting", stele.QueueConfig{}))
		delayed, err := node.CreateQueue(h.Ctx, "t", "delayed", stele.QueueConfig{})
		require.NoError(h, err)
		for left := n; left > 0; {
			jobs, err := delayed.Receive(h.Ctx, 500)
			require.NoError(h, err)
			require.NoError(h, delayed.Nack(h.Ctx, time.Hour, jobs...)) // most move to disk
			left -= len(jobs)
		}
		scheduler, err := schedule.Open(h.Ctx, node, "s", schedule.Config{})
		require.NoError(h, err)
		leases, err := lease.Open(h.Ctx, node, "s", lease.Config{})
		require.NoError(h, err)
		var adding sync.WaitGroup
		for i, r := range records {
			adding.Go(func() {
				assert.NoError(h, scheduler.Add(h.Ctx, schedule.Item{Topic: "t", After: time.Hour, Record: r}))
				assert.NoError(h, feature.ErrOf(leases.TryAcquire(h.Ctx, fmt.Sprint(i), lease.Options{Value: r.Value, TTL: time.Hour})))
			})
		}
		adding.Wait()
		time.Sleep(10 * time.Second)

		for _, path := range []string{"/topics/t/queues/waiting/jobs?", "/topics/t/queues/delayed/jobs?state=delayed", "/schedules/s/entries?", "/leases/s/entries?"} {
			var costs []uint64
			seen := map[string]bool{}
			for cursor, more := "", true; more; more = cursor != "" {
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				page := get[api.Page[api.Content]](h, "GET "+path+"&n=150&cursor="+cursor)
				runtime.ReadMemStats(&after)
				for _, item := range page.Items {
					require.False(h, seen[*item.Value], "%s repeats %s", path, *item.Value)
					seen[*item.Value] = true
				}
				costs, cursor = append(costs, after.Mallocs-before.Mallocs), page.Cursor
			}
			require.Equal(h, n, len(seen), path)
			var first, last uint64
			for i := range 7 {
				first, last = first+costs[i], last+costs[len(costs)-1-i]
			}
			t.Logf("%s: %d allocations for the first seven pages, %d for the last", path, first, last)
			assert.Less(h, last, 2*first, path)

			require.Len(h, get[api.Page[api.Content]](h, fmt.Sprint("GET ", path, "&cursor=", n-3)).Items, 3, "a cursor of release 0.4.0")
			status, _ := h.do("GET "+path+"&cursor=0.!", bearer)
			require.Equal(h, 400, status)
		}
	})
}
