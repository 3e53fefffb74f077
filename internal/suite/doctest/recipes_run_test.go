//go:build integration

package doctest

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/topic/typed"
)

// A kitchen is one node in virtual time, with a store.
type kitchen struct {
	*feature.Fixture
	store *kv.Store
}

// cook runs a test with a queue named "q" on each of the topics.
func cook(t *testing.T, topics string, test func(k *kitchen)) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		for name := range strings.FieldsSeq(topics) {
			f.Create(name, stele.TopicConfig{})
			f.OK(f.Node(0).EnsureQueue(f.Ctx, name, "q", stele.QueueConfig{}))
		}

		k := &kitchen{Fixture: f}
		k.open()
		test(k)
	})
}

func (k *kitchen) open() {
	var err error
	k.store, err = kv.Open(k.Ctx, k.Node(0), "recipes", kv.Config{})
	require.NoError(k, err)
}

func (k *kitchen) queue(topic string) *stele.Queue {
	q, err := k.Node(0).OpenQueue(k.Ctx, topic, "q")
	require.NoError(k, err)
	return q
}

// work passes a queue's next job to a Worker.
func (k *kitchen) work(topic string, f func(context.Context, *kv.Tx, stele.QueueMessage) error) {
	jobs, err := k.queue(topic).Receive(k.Ctx, 1)
	require.NoError(k, err)
	require.NoError(k, k.store.Worker(f)(k.Ctx, jobs[0]))
}

// keys returns the entries with a prefix, as "KEY=VALUE KEY=VALUE".
func (k *kitchen) keys(prefix string) string {
	var all []string
	for e, err := range k.store.All(k.Ctx, prefix) {
		require.NoError(k, err)
		all = append(all, e.Key+"="+string(e.Value))
	}
	return strings.Join(all, " ")
}

func TestRecipeOutbox(t *testing.T) {
	cook(t, "events", func(k *kitchen) {
		require.NoError(k, placeOrder(k.Ctx, k.store, "7", []byte("tea")))
		require.NoError(k, placeOrder(k.Ctx, k.store, "7", []byte("jam")))
		require.Equal(k, "order/7=tea", k.keys(""))
		require.Equal(k, "tea", k.Text("events"))
	})
}

// A postOffice counts its calls.
type postOffice int

func (p *postOffice) Send(context.Context, []byte) ([]byte, error) {
	*p++
	return []byte("ok"), nil
}

func TestRecipeOutsideCall(t *testing.T) {
	cook(t, "", func(k *kitchen) {
		var sends postOffice
		job := topictest.Job(stele.Record{Key: []byte("7")})
		for range 2 {
			require.NoError(k, sendInvoice(k.Ctx, k.store, &sends, job))
		}
		require.EqualValues(k, 1, sends)
		require.Equal(k, "receipt/7=ok sent=1", k.keys(""))
	})
}

func TestRecipeDecline(t *testing.T) {
	cook(t, "charges declined", func(k *kitchen) {
		k.Write("charges", 0, feature.Words(`{"Account":"a","Cents":100} {"Account":"a","Cents":-100}`)...)
		q := k.queue("charges")
		ctx, stop := context.WithCancel(k.Ctx)
		stopped := make(chan error)
		go func() { stopped <- runCharges(ctx, k.store, q) }()

		k.Until("the deposit is booked", func() bool { return k.keys("") == "balance/a=100" })
		require.NoError(k, q.Replay(k.Ctx, stele.FromStart()))
		time.Sleep(5 * time.Second) // for any repeat to show
		stop()
		<-stopped

		require.Equal(k, "balance/a=100", k.keys(""))
		require.Equal(k, `{"Account":"a","Cents":100}`, k.Text("declined"))
	})
}

func TestRecipeBatches(t *testing.T) {
	cook(t, "charges", func(k *kitchen) {
		k.Write("charges", 0, feature.Words(`{"Account":"a","Cents":5} {"Account":"a","Cents":7} broken`)...)
		for range 2 {
			consumer, err := k.Node(0).NewConsumer(k.Ctx, stele.ConsumerConfig{Group: "sums", Topics: []string{"charges"}})
			require.NoError(k, err)
			require.ErrorAs(k, sumCharges(k.Ctx, k.store, consumer), new(*typed.DecodeError))
			require.NoError(k, consumer.Close(k.Ctx))
			require.Equal(k, "total/a=12", k.keys(""))
		}
	})
}

func TestRecipeWorkflow(t *testing.T) {
	cook(t, "trials", func(k *kitchen) {
		for _, user := range []string{"early", "late", "never"} {
			k.OK(startTrial(k.Ctx, k.store, user))
		}
		k.OK(subscribe(k.Ctx, k.store, "early"))

		k.Kill(0)
		time.Sleep(14 * 24 * time.Hour)
		k.Restart(0)
		k.Allow(10 * time.Minute)
		k.open()
		k.Until("two trials are due", func() bool { return len(k.Read("trials")) == 2 })

		k.OK(subscribe(k.Ctx, k.store, "late"))
		k.work("trials", endTrial)
		k.work("trials", endTrial)
		require.Equal(k, "plan/early=paid plan/late=paid plan/never=expired", k.keys("plan/"))
	})
}

func TestRecipeSecondaryIndex(t *testing.T) {
	cook(t, "", func(k *kitchen) {
		for _, email := range []string{"a@x", "b@x", "b@x"} {
			k.OK(setEmail(k.Ctx, k.store, "ann", email))
		}
		k.OK(setEmail(k.Ctx, k.store, "bob", "a@x"))
		_, err := setEmail(k.Ctx, k.store, "bob", "b@x")
		require.ErrorIs(k, err, kv.ErrExists)
		require.Equal(k, "by-email/a@x=bob by-email/b@x=ann email/ann=b@x email/bob=a@x", k.keys(""))
	})
}

func TestRecipeResult(t *testing.T) {
	cook(t, "texts", func(k *kitchen) {
		k.Write("texts", 0, stele.Record{Key: []byte("10"), Value: []byte("other")}, stele.Record{Key: []byte("1"), Value: []byte("tea")})
		k.work("texts", convert)
		time.AfterFunc(time.Second, func() { k.work("texts", convert) })

		for range 2 { // before the job has run, and after
			result, err := awaitResult(k.Ctx, k.store, "1")
			require.NoError(k, err)
			require.Equal(k, "TEA", string(result))
		}
		time.Sleep(time.Second) // for the worker to return

		_, err := awaitResult(k.Within(time.Second), k.store, "2")
		require.ErrorIs(k, err, context.DeadlineExceeded)
	})
}

func TestRecipeUniqueJob(t *testing.T) {
	cook(t, "exports", func(k *kitchen) {
		k.OK(requestExport(k.Ctx, k.store, "ann"))
		_, err := requestExport(k.Ctx, k.store, "ann")
		require.ErrorIs(k, err, kv.ErrExists)
		require.Len(k, k.Read("exports"), 1)

		k.work("exports", func(_ context.Context, tx *kv.Tx, job stele.QueueMessage) error {
			tx.Add(kv.Delete("exporting/" + string(job.Key)))
			return nil
		})
		k.OK(requestExport(k.Ctx, k.store, "ann"))
		require.Len(k, k.Read("exports"), 2)
	})
}

func TestRecipeFailedJob(t *testing.T) {
	cook(t, "exports exports-failed", func(k *kitchen) {
		exports, letters := k.queue("exports"), k.queue("exports-failed")
		require.NoError(k, exports.SetConfig(k.Ctx, stele.QueueConfig{DeadLetter: "exports-failed", DeadLetterCanceled: true, MaxAttempts: 1}))
		next := func(q *stele.Queue) stele.QueueMessage {
			jobs, err := q.Receive(k.Ctx, 1)
			require.NoError(k, err)
			return jobs[0]
		}
		handle := func(letter stele.QueueMessage) { require.NoError(k, exportFailed(k.Ctx, k.store, exports, letter)) }

		for _, end := range []func(){
			func() {
				k.OK(exports.Cancel(k.Ctx, 0, 0))
				jobs, err := exports.ReceiveWithin(k.Ctx, 1, time.Second) // the letter waits for the job's turn
				require.NoError(k, err)
				require.Empty(k, jobs)
			},
			func() { k.OK(exports.Cancel(k.Ctx, 0, next(exports).Offset)) },
			func() { require.NoError(k, exports.Reject(k.Ctx, next(exports))) },
			func() { require.NoError(k, exports.Nack(k.Ctx, 0, next(exports))) },
		} {
			k.OK(requestExport(k.Ctx, k.store, "ann"))
			end()
			handle(next(letters))
			require.Empty(k, k.keys("exporting/"))
		}

		// A redrive brings none of them back.
		n, err := exports.Redrive(k.Ctx)
		require.NoError(k, err)
		require.Zero(k, n)

		// A job that is redriven first keeps its key until it fails again.
		k.OK(requestExport(k.Ctx, k.store, "ann"))
		require.NoError(k, exports.Reject(k.Ctx, next(exports)))
		letter := next(letters)
		k.OK(exports.RedriveLetter(k.Ctx, letter.Offset))
		handle(letter)
		require.NotEmpty(k, k.keys("exporting/"))

		require.NoError(k, exports.Reject(k.Ctx, next(exports)))
		letter = next(letters)
		handle(letter)
		require.Empty(k, k.keys("exporting/"))

		// A letter that comes again leaves the next export alone.
		k.OK(requestExport(k.Ctx, k.store, "ann"))
		handle(letter)
		require.NotEmpty(k, k.keys("exporting/"))
	})
}

func TestRecipeDebouncing(t *testing.T) {
	cook(t, "reindex", func(k *kitchen) {
		for range 3 {
			k.OK(edit(k.Ctx, k.store, "home", []byte("text")))
			time.Sleep(6 * time.Second)
		}
		require.Empty(k, k.Read("reindex"))

		time.Sleep(6 * time.Second)
		require.Len(k, k.Read("reindex"), 1)
	})
}
