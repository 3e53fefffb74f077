//go:build integration

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/topictest"
)

// A site is a cluster in virtual time, with the service on node 0.
type site struct {
	*testing.T
	cluster *topictest.Cluster
	service *service.Service
}

func run(t *testing.T, nodes int, test func(s *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{T: t, cluster: topictest.Start(t, nodes)}
		s.start()
		defer func() { require.NoError(t, s.service.Stop(t.Context())) }()
		test(s)
	})
}

func (s *site) start() {
	var err error
	s.service, err = service.Start(s.Context(), s.cluster.Node(0), service.Config{Wait: true}, setup)
	require.NoError(s, err)
}

// pass lets days pass on a single node. It is stopped meanwhile, because its periodic work would take minutes.
func (s *site) pass(d time.Duration) {
	require.NoError(s, s.service.Stop(s.Context()))
	s.cluster.Stop(0)
	time.Sleep(d)
	s.cluster.Restart(0)
	s.start()
	time.Sleep(5 * time.Second) // for any timer to show
}

func (s *site) call(method, path, body string) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	s.service.Mux.ServeHTTP(response, httptest.NewRequest(method, path, strings.NewReader(body)))
	return response
}

func (s *site) must(method, path, body string) []byte {
	s.Helper()
	response := s.call(method, path, body)
	require.Equal(s, http.StatusOK, response.Code, "%s %s: %s", method, path, response.Body)
	return response.Body.Bytes()
}

// pathOf returns the path of an account that is given as TENANT/NAME.
func pathOf(account string) string {
	return "/tenants/" + strings.Replace(account, "/", "/accounts/", 1)
}

func (s *site) open(account string) { s.must("PUT", pathOf(account), "") }

func (s *site) charge(account string, id, cents int) {
	s.Helper()
	s.must("PUT", fmt.Sprint(pathOf(account), "/charges/", id), fmt.Sprintf(`{"Cents":%d}`, cents))
}

func (s *site) statement(account string) (statement Statement) {
	require.NoError(s, json.Unmarshal(s.must("GET", pathOf(account), ""), &statement))
	return statement
}

// stopped returns the stopped accounts, each with its first charge and the number that wait.
func (s *site) stopped() (all []string) {
	var stops []Stop
	require.NoError(s, json.Unmarshal(s.must("GET", "/stopped", ""), &stops))
	for _, stop := range stops {
		all = append(all, fmt.Sprintf("%s at %s of %d", stop.Charge.Account, stop.Charge.ID, stop.Waiting))
	}
	return all
}

func (s *site) queue(topic string) *stele.Queue {
	q, err := s.cluster.Node(0).OpenQueue(s.Context(), topic, queueName)
	require.NoError(s, err)
	return q
}

func (s *site) store(node int) *kv.Store {
	store, err := kv.Open(s.Context(), s.cluster.Node(node), "billing", kv.Config{})
	require.NoError(s, err)
	return store
}

// work handles a queue's next job on a node, and does not acknowledge it.
func (s *site) work(node int, topic string, handle func(context.Context, stele.QueueMessage) error) stele.QueueMessage {
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	q, err := s.cluster.Node(node).OpenQueue(ctx, topic, queueName)
	require.NoError(s, err)

	leased, err := q.Receive(ctx, 1)
	require.NoError(s, err)
	require.NoError(s, handle(ctx, leased[0]))
	return leased[0]
}

func (s *site) events() (all []Event) {
	reader, err := s.cluster.Node(0).NewTopicReader(s.Context(), stele.TopicReaderConfig{Topics: []string{events.Name}, StopAtEnd: true})
	require.NoError(s, err)
	defer reader.Close()

	for r, err := range reader.Records(s.Context()) {
		require.NoError(s, err)
		e, err := events.Decode(r.Record)
		require.NoError(s, err)
		all = append(all, e)
	}
	return all
}

// history returns the events of an account, such as "charged1 reminded".
func (s *site) history(account string) string {
	var words []string
	for _, e := range s.events() {
		if e.Account.String() == account {
			words = append(words, e.Kind+e.Charge)
		}
	}
	return strings.Join(words, " ")
}

func (s *site) until(what string, holds func() bool) {
	s.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !holds(); time.Sleep(250 * time.Millisecond) {
		require.True(s, time.Now().Before(deadline), "never: %s; events: %v", what, s.events())
	}
}

func (s *site) await(account, history string) {
	s.Helper()
	s.until(account+" has "+history, func() bool { return s.history(account) == history })
}

func TestCharges(t *testing.T) {
	run(t, 1, func(s *site) {
		s.open("acme/ann")
		var want []string
		for id := 1; id <= 22; id++ {
			s.charge("acme/ann", id, 10)
			want = append(want, fmt.Sprint("charged", id))
		}
		s.charge("acme/ann", 1, 10) // a repeated request
		s.open("acme/ann")
		s.charge("acme/ann", 23, -20)
		s.await("acme/ann", strings.Join(want, " ")+" charged23")

		statement := s.statement("acme/ann")
		require.EqualValues(s, 200, statement.Owed)
		require.Len(s, statement.Latest, 20)
		require.Equal(s, "23", statement.Latest[0].ID)

		page, err := s.store(0).List(s.Context(), pendingPrefix, kv.ListConfig{})
		require.NoError(s, err)
		require.Empty(s, page.Entries)

		require.Equal(s, http.StatusNotFound, s.call("GET", pathOf("acme/bob"), "").Code)
		require.Equal(s, http.StatusBadRequest, s.call("PUT", pathOf("acme/a%2Fb"), "").Code)
		for _, body := range []string{"", "{}", `{"Cents":1000000001}`, `{"Cents":-1000000001}`} {
			require.Equal(s, http.StatusBadRequest, s.call("PUT", pathOf("acme/ann")+"/charges/24", body).Code, body)
		}
	})
}

func TestTenantsTakeTurns(t *testing.T) {
	run(t, 1, func(s *site) {
		const backlog = 40
		require.NoError(s, s.queue(jobs.Name).Pause(s.Context()))
		for n := range backlog {
			s.open(fmt.Sprint("big/", n))
			s.charge(fmt.Sprint("big/", n), 1, 10)
		}
		s.open("small/ann")
		require.NoError(s, s.service.Stop(s.Context()))
		require.NoError(s, s.queue(jobs.Name).Resume(s.Context()))

		// The small tenant comes when the big one has had its first turn.
		b := newBilling(s.store(0), nil)
		turn := s.work(0, jobs.Name, jobs.StoreWorker(b.store, b.apply))
		require.NoError(s, s.queue(jobs.Name).Ack(s.Context(), turn))
		require.NoError(s, b.submit(s.Context(), Charge{Account: AccountID{"small", "ann"}, ID: "1", Cents: 10}))

		s.start()
		s.until("all are charged", func() bool { return len(s.events()) == backlog+1 })
		place := slices.IndexFunc(s.events(), func(e Event) bool { return e.Account.Tenant == "small" })
		require.Less(s, place, backlog/2, "the small tenant has waited for the backlog of the big one")
	})
}

func TestAStoppedAccountIsVisibleAndHoldsUpNoOther(t *testing.T) {
	var logged strings.Builder
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)

	run(t, 1, func(s *site) {
		// There are more of them than workers.
		closed := []string{"acme/a", "acme/b", "acme/c", "acme/d", "acme/e"}
		var stops []string
		for _, account := range closed {
			s.charge(account, 9, 1)
			s.charge(account, 10, 10)
			stops = append(stops, account+" at 9 of 2")
		}
		s.open("acme/ann")
		s.charge("acme/ann", 1, 10)
		s.charge("acme/ann", 2, 10)
		s.await("acme/ann", "charged1 charged2")
		require.Empty(s, s.stopped())

		time.Sleep(2*stoppedAfter + time.Second)
		require.Equal(s, stops, s.stopped())

		for _, account := range closed {
			s.open(account)
		}
		require.Equal(s, http.StatusConflict, s.call("POST", pathOf("acme/ann")+"/charges/2/skip", "").Code, "it is applied")
		s.must("POST", pathOf("acme/a")+"/charges/9/skip", "")
		time.Sleep(time.Second) // far less than the delay of a retry
		require.Equal(s, "skipped9 charged10", s.history("acme/a"))

		// A charge that is skipped before its turn has no effect, and the others go on in order.
		s.charge("acme/f", 1, 10)
		s.charge("acme/f", 2, 1)
		s.must("POST", pathOf("acme/f")+"/charges/2/skip", "")
		s.open("acme/f")
		for _, account := range closed[1:] {
			s.await(account, "charged9 charged10")
		}
		s.await("acme/f", "skipped2 charged1")
		require.EqualValues(s, 10, s.statement("acme/f").Owed)
		require.Empty(s, s.stopped())
	})
	require.Contains(t, logged.String(), "stopped accounts: 5, such as acme/a")
}

func TestACanceledChargeIsVisibleAndHoldsUpNothing(t *testing.T) {
	run(t, 1, func(s *site) {
		q := s.queue(jobs.Name)
		require.NoError(s, q.Pause(s.Context()))
		for _, account := range []string{"acme/ann", "acme/bob"} {
			s.open(account)
			s.charge(account, 1, 10)
		}
		canceled, err := q.Cancel(s.Context(), 0, 0)
		require.NoError(s, err)
		require.True(s, canceled)
		require.NoError(s, q.Resume(s.Context()))

		s.charge("acme/ann", 2, 10)
		s.await("acme/bob", "charged1")
		s.await("acme/ann", "charged2")

		s.pass(stoppedAfter)
		require.Equal(s, []string{"acme/ann at 1 of 1"}, s.stopped())
		s.must("POST", pathOf("acme/ann")+"/charges/1/skip", "")
		s.await("acme/ann", "charged2 skipped1")
		require.Empty(s, s.stopped())
	})
}

func TestDunning(t *testing.T) {
	run(t, 1, func(s *site) {
		for _, account := range []string{"acme/never", "acme/early", "acme/late"} {
			s.open(account)
			s.charge(account, 1, 10)
			s.await(account, "charged1")
		}
		s.pass(2 * day)
		s.charge("acme/early", 2, -10)
		s.await("acme/early", "charged1 charged2")
		require.Equal(s, "charged1", s.history("acme/never"))

		timers, err := s.store(0).Scheduler().Status(s.Context())
		require.NoError(s, err)
		require.EqualValues(s, 2, timers.Waiting)

		// One account pays when its timer is already a job, and gets into a new debt at once.
		require.NoError(s, s.queue(steps.Name).Pause(s.Context()))
		s.pass(day)
		s.charge("acme/late", 2, -10)
		s.charge("acme/late", 3, 10)
		s.await("acme/late", "charged1 charged2 charged3")
		require.NoError(s, s.queue(steps.Name).Resume(s.Context()))
		s.await("acme/never", "charged1 reminded")

		s.pass(4 * day)
		s.await("acme/never", "charged1 reminded warned")
		s.await("acme/late", "charged1 charged2 charged3 reminded")
		s.pass(7 * day)
		s.await("acme/never", "charged1 reminded warned suspended")
		require.True(s, s.statement("acme/never").Suspended)
		require.Equal(s, "charged1 charged2", s.history("acme/early"))

		s.charge("acme/never", 2, -10)
		s.until("the payment lifts the suspension", func() bool { return !s.statement("acme/never").Suspended })
	})
}

// Node 1 works alone at first, and crashes before it acknowledges a charge and a step that it has committed.
func TestACrashChargesOnce(t *testing.T) {
	ann := AccountID{"acme", "ann"}
	run(t, 3, func(s *site) {
		s.open("acme/ann")
		require.NoError(s, s.queue(jobs.Name).Pause(s.Context()))
		for id := 1; id <= 3; id++ {
			s.charge("acme/ann", id, 10)
		}
		require.NoError(s, s.service.Stop(s.Context()))
		require.NoError(s, s.queue(jobs.Name).Resume(s.Context()))

		b := newBilling(s.store(1), nil)
		s.work(1, jobs.Name, jobs.StoreWorker(b.store, b.apply))

		// Bring the first timer forward.
		due, err := steps.ScheduleOp(schedule.Item{ID: timerID(ann), After: time.Second}, Step{Account: ann, Debt: 1})
		require.NoError(s, err)
		_, err = b.store.Commit(s.Context(), due)
		require.NoError(s, err)
		s.work(1, steps.Name, steps.StoreWorker(b.store, b.runStep))
		s.await("acme/ann", "charged1 reminded")
		s.cluster.Kill(1)

		s.start()
		acked := func(topic string) int64 {
			status, _ := s.queue(topic).Status(s.Context()) // zero during an election
			return status.Acked
		}
		s.until("three charges and the step are done", func() bool { return acked(jobs.Name) == 3 && acked(steps.Name) == 1 })
		require.Equal(s, "charged1 reminded charged2 charged3", s.history("acme/ann"))
		require.EqualValues(s, 30, s.statement("acme/ann").Owed)
	})
}
