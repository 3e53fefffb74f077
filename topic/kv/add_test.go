package kv_test

import (
	"fmt"
	"math"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

func atVersion12(c *stele.Config) { c.MaxVersion = 12 }

func TestAddReturnsItsSumAndWatchersSeeIt(t *testing.T) {
	runService(t, 1, func(s *service) {
		next := pull(s.TB.(*testing.T), s.store.Watch(s.Ctx, "", s.store.put("a", "40")))

		var first, second int64
		s.store.commit(kv.Add("a", 2).Into(&first), kv.Add("new", -1), produce("events", "1"), kv.Add("a", -42).AtLeast(0).Into(&second))
		s.Equal([]int64{42, 0}, []int64{first, second})
		s.Equal("1", s.Text("events"))
		s.Equal([]string{"a=0", "new=-1"}, s.store.all(""))
		expect(s.TB.(*testing.T), next, "a=42, new=-1, a=0")
	})
}

func TestARefusedAddChangesNothing(t *testing.T) {
	runService(t, 1, func(s *service) {
		for _, c := range []struct {
			value string
			op    kv.Op
			want  kv.AddError
		}{
			{"5", kv.Add("k", -6).AtLeast(0), kv.AddError{Value: 5, Err: kv.ErrBelowBound}},
			{"5", kv.Add("k", math.MaxInt64), kv.AddError{Value: 5, Err: kv.ErrOverflow}},
			{"-5", kv.Add("k", math.MinInt64), kv.AddError{Value: -5, Err: kv.ErrOverflow}},
			{"9223372036854775808", kv.Add("k", -1), kv.AddError{Err: kv.ErrOverflow}},
			{"", kv.Add("k", 1), kv.AddError{Err: kv.ErrNotInteger}},
			{"1.5", kv.Add("k", 1), kv.AddError{Err: kv.ErrNotInteger}},
		} {
			s.store.put("k", c.value)
			sum := int64(-7)
			_, err := s.store.Commit(s.Ctx, kv.Add("other", 1).Into(&sum), produce("events", "1"), c.op)

			c.want.Key = "k"
			s.Equal(&c.want, err)
			s.Equal(stele.OutcomeRefused, stele.OutcomeOf(err))
			s.Equal(c.want.Err == kv.ErrBelowBound, stele.HTTPStatus(err) == http.StatusConflict)
			s.EqualValues(-7, sum)
			s.Equal([]string{"k=" + c.value}, s.store.all(""))
		}
		s.Empty(s.Text("events"))

		s.ErrorAs(errOf(s.store.Commit(s.Ctx, kv.Put("k", nil).AtLeast(0))), new(*stele.InvalidError))
		s.ErrorAs(errOf(s.store.Commit(s.Ctx, kv.Delete("k").Into(new(int64)))), new(*stele.InvalidError))
	})
}

func TestAddKeepsTheTTLOfItsKey(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.store.commit(kv.Put("put", []byte("1")).WithTTL(10*time.Second), kv.Add("window", 1).WithTTL(10*time.Second), kv.Add("lasting", 1))
		time.Sleep(8 * time.Second)
		s.store.commit(kv.Add("put", 1), kv.Add("window", 1).WithTTL(10*time.Second), kv.Add("lasting", 1).WithTTL(time.Second))
		s.Equal([]string{"lasting=2", "put=2", "window=2"}, s.store.all(""))

		time.Sleep(4 * time.Second)
		s.store.commit(kv.Add("window", 1))
		s.Equal([]string{"lasting=2", "window=1"}, s.store.all(""))
	})
}

func TestAddCountsOnceThroughLeaderChanges(t *testing.T) {
	runService(t, 3, func(s *service) {
		client := s.openOn(s.Connect())
		var total atomic.Int64
		var sums sync.Map
		var running sync.WaitGroup
		for range 8 {
			running.Go(func() {
				for range 40 {
					var sum int64
					assert.NoError(s.TB, errOf(client.Commit(s.Ctx, kv.Add("n", 1).Into(&sum))))
					_, repeated := sums.LoadOrStore(sum, nil)
					assert.False(s.TB, repeated)

					if total.Add(1) == 100 {
						s.Kill(s.Leader(client.Topic(), 0))
					}
				}
			})
		}
		running.Wait()
		s.Equal([]string{fmt.Sprint("n=", total.Load())}, client.all(""))
	})
}

func TestAddNeedsVersion13(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.ErrorAs(errOf(s.store.Commit(s.Within(time.Second), kv.Add("n", 1))), new(*stele.ClusterVersionError))
		s.Empty(s.store.all(""))
	}, atVersion12)
}
