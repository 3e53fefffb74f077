package scan_test

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
)

func (f *fixture) openComplete(name string, cursor stele.Cursor) (*stele.TopicReader, error) {
	return f.Current().NewTopicReader(f.Ctx, stele.TopicReaderConfig{
		Topics:          []string{name},
		Cursor:          cursor,
		RequireComplete: true,
	})
}

func (f *fixture) trim(name string, partition uint32, before stele.Offset) {
	require.NoError(f, f.Current().DeleteRecords(f.Ctx, stele.TopicPartition{Topic: name, Partition: partition}, before))
}

func TestACompleteViewNeedsTheFirstRecords(t *testing.T) {
	run(t, 1, stele.TopicConfig{Partitions: 2}, func(t *testing.T, f *fixture) {
		f.write("orders", 3, 0, 1)
		first, err := f.openComplete("orders", "")
		require.NoError(t, err)
		f.read(first, 6)

		f.trim("orders", 1, 2)
		_, err = f.openComplete("orders", "")
		require.ErrorIs(t, err, stele.ErrIncomplete)
		require.ErrorContains(t, err, "the first 2 records of orders/1")
		require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
		require.Equal(t, http.StatusServiceUnavailable, stele.HTTPStatus(err))

		later := f.write("orders", 1, 1)
		resumed, err := f.openComplete("orders", first.Cursor())
		require.NoError(t, err, "the saved view has the removed records")
		require.Equal(t, later, f.read(resumed, 1))

		f.Create("prices", stele.TopicConfig{Compact: true, Retention: stele.Retention{Age: time.Hour}})
		prices := f.write("prices", 3, 0)
		f.trim("prices", 0, 2)
		compacted, err := f.openComplete("prices", "")
		require.NoError(t, err)
		require.Equal(t, prices[2:], f.read(compacted, 1))

		for _, cfg := range []stele.TopicReaderConfig{{SkipRemoved: true}, {Start: stele.FromEnd()}} {
			cfg.Topics = orders
			cfg.RequireComplete = true
			_, err := f.Current().NewTopicReader(f.Ctx, cfg)
			require.ErrorAs(t, err, new(*stele.InvalidError))
		}
	})
}

func TestACompleteViewMustNotHaveLostRecords(t *testing.T) {
	recovering := false
	run(t, 3, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.write("orders", 2, 0)
		virtual.Sleep(time.Second)
		f.Stop(0)
		f.Via = 1

		r, err := f.openComplete("orders", "")
		require.NoError(t, err)
		f.read(r, 2)
		intact := r.Cursor()
		f.write("orders", 3, 0)
		f.read(r, 3)
		ahead := r.Cursor()

		f.Kill(1)
		f.Kill(2)
		recovering = true
		f.Restart(0)
		f.WaitReady(0)
		f.Via = 0
		later := f.write("orders", 5, 0)

		_, err = f.openComplete("orders", ahead)
		require.ErrorIs(t, err, stele.ErrIncomplete)
		require.ErrorContains(t, err, "offsets 2 to 4 of orders/0")
		require.Equal(t, later, f.read(f.open(stele.TopicReaderConfig{Topics: orders, Cursor: ahead}), 5), "the default")

		r, err = f.openComplete("orders", intact)
		require.NoError(t, err)
		require.Equal(t, later, f.read(r, 5))
	}, func(cfg *stele.Config) {
		if recovering {
			testcluster.RecoverDir(t, *cfg)
		}
	})
}

// A totalsHost runs the manual's program.
type totalsHost struct {
	*fixture
	*Totals
	stop func()
}

func (f *fixture) runTotals(root, topic string) *totalsHost {
	h := &totalsHost{fixture: f, Totals: &Totals{Topic: topic, Root: root}}
	ctx, cancel := context.WithCancel(f.Ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		h.Totals.Run(ctx, f.Current())
	}()

	h.stop = func() { cancel(); <-done }
	f.Cleanup(h.stop)
	return h
}

// answers waits for two attempts and a save, and checks the response for the key "tea".
func (h *totalsHost) answers(status int, body string) {
	h.Helper()
	virtual.Sleep(25 * time.Second)

	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest("GET", "/?key=tea", nil))
	require.Equal(h, status, w.Code, w.Body)
	if status == http.StatusOK {
		require.Equal(h, body, strings.TrimSpace(w.Body.String()))
	}
}

func TestTheManualsViewLastsAYear(t *testing.T) {
	longtest.SkipSlow(t)
	root := t.TempDir()

	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		sell := func(n string) { f.Write("sales", 0, stele.Record{Key: []byte("tea"), Value: []byte(n)}) }
		f.Create("sales", stele.TopicConfig{})
		sell("1")
		h := f.runTotals(root, "sales")
		h.answers(200, "1")

		var file bytes.Buffer
		f.OK(backup.Write(f.Ctx, f.Current(), &file, backup.Config{}))

		// After retention, a restart continues from the file. A new node needs a copy of it.
		sell("2")
		h.answers(200, "3")
		f.trim("sales", 0, 2)
		h.stop()
		h = f.runTotals(root, "sales")
		h.answers(200, "3")

		newcomer := f.runTotals(t.TempDir(), "sales")
		newcomer.answers(503, "")
		saved, err := os.ReadFile(h.path())
		require.NoError(t, err)
		require.NoError(t, os.MkdirAll(filepath.Dir(newcomer.path()), 0o700))
		require.NoError(t, os.WriteFile(newcomer.path(), saved, 0o600))
		newcomer.answers(200, "3")
		newcomer.stop()

		// A record that breaks the view is not skipped by a restart.
		sell("many")
		h.answers(503, "")
		h.stop()
		h = f.runTotals(root, "sales")
		h.answers(503, "")

		// The topic is deleted and restored. The view is built again, and the old one is kept.
		require.NoError(t, f.Current().DeleteTopic(f.Ctx, "sales"))
		h.answers(503, "")
		f.OK(backup.Restore(f.Ctx, f.Current(), backup.RestoreConfig{Topics: []string{"sales"}}, &file))
		h.answers(200, "1")

		old, err := filepath.Glob(h.path() + ".*")
		require.NoError(t, err)
		require.Len(t, old, 1)
		kept, err := os.ReadFile(old[0])
		require.NoError(t, err)
		require.Equal(t, saved, kept)

		// After retention and another restore, no view can be built. The operator keeps the saved one.
		f.trim("sales", 0, 1)
		f.OK(backup.Write(f.Ctx, f.Current(), &file, backup.Config{}))
		require.NoError(t, f.Current().DeleteTopic(f.Ctx, "sales"))
		f.OK(backup.Restore(f.Ctx, f.Current(), backup.RestoreConfig{Topics: []string{"sales"}}, &file))
		h.answers(503, "")

		view := &totalsView{reader: f.open(stele.TopicReaderConfig{Topics: []string{"sales"}, Start: stele.FromEnd()})}
		require.NoError(t, h.load(&view.state))
		require.NoError(t, h.save(view))
		sell("4")
		h.answers(200, "5")
	})
}

func TestTheManualsViewsOfADeletedTenantAreRemoved(t *testing.T) {
	root := filepath.Join(t.TempDir(), "views")
	require.NoError(t, RemoveViews(root, nil), "the first start")

	files := func() []string {
		names, err := filepath.Glob(filepath.Join(root, "*", "*"))
		require.NoError(t, err)
		return names
	}

	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		create := func(topic, sold string) {
			f.Create(topic, stele.TopicConfig{})
			f.Write(topic, 0, stele.Record{Key: []byte("tea"), Value: []byte(sold)})
		}
		create("sales", "1")
		create("sales.eu", "2")
		leaving := f.runTotals(root, "sales")
		staying := f.runTotals(root, "sales.eu")
		leaving.answers(200, "1")

		// A missing topic alone removes nothing, and a new one leaves an old view behind.
		require.NoError(t, f.Current().DeleteTopic(f.Ctx, "sales"))
		leaving.answers(503, "")
		create("sales", "3")
		leaving.answers(200, "3")
		require.Len(t, files(), 3)

		leaving.stop()
		require.NoError(t, RemoveViews(root, []string{"sales.eu"}))
		staying.answers(200, "2")
		require.Equal(t, []string{staying.path()}, files())
	})
}

// newPrices returns the manual's first view, and a mux that serves it.
func newPrices() (*Prices, *http.ServeMux) {
	view := new(Prices)
	mux := http.NewServeMux()
	mux.Handle("GET /prices/{item}", view)
	return view, mux
}

// runPrices runs the manual's first program. It returns a function that requests an item's price.
func (f *fixture) runPrices() func(item string) string {
	view, mux := newPrices()
	ctx, cancel := context.WithCancel(f.Ctx)
	ended := make(chan error, 1)
	go func() { ended <- view.Run(ctx, f.Current()) }()
	f.Cleanup(func() { cancel(); <-ended })
	virtual.Sleep(time.Second)

	return func(item string) string {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequest("GET", "/prices/"+item, nil))
		require.Equal(f, http.StatusOK, w.Code, w.Body)
		return strings.TrimSpace(w.Body.String())
	}
}

func TestTheManualsPricesRunAgainAfterAnError(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		view, mux := newPrices()
		for _, item := range []string{"tea", "jam"} {
			require.Equal(t, http.StatusServiceUnavailable, responseOf(mux, "/prices/"+item).Code)

			f.Create("prices", stele.TopicConfig{})
			f.Write("prices", 0, stele.Record{Key: []byte(item), Value: []byte("1")})
			ended := make(chan error, 1)
			go func() { ended <- view.Run(f.Ctx, f.Current()) }()
			virtual.Sleep(time.Second)

			require.Equal(t, "1\n", responseOf(mux, "/prices/"+item).Body.String())
			require.Len(t, view.prices, 1, "the deleted topic's prices are gone")

			require.NoError(t, f.Current().DeleteTopic(f.Ctx, "prices"))
			require.ErrorIs(t, <-ended, stele.ErrTopicDeleted)
		}
	})
}

func TestTheManualsPricesSurviveAddedPartitions(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.Create("prices", stele.TopicConfig{Partitions: 2})
		producer, err := f.Current().NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		defer producer.Close(f.Ctx)
		live := f.runPrices()

		// Some items return to an earlier partition.
		for round, partitions := range []uint32{2, 3, 4, 7} {
			_, err := f.Current().AddPartitions(f.Ctx, "prices", partitions)
			require.NoError(t, err)
			virtual.Sleep(time.Second)

			// Both records of an item have one append time, and the writer's clock runs backwards.
			var records []stele.Record
			for i, value := range []string{"replaced", fmt.Sprint(round)} {
				for item := range 100 {
					records = append(records, stele.Record{
						Key:       fmt.Append(nil, item),
						Value:     []byte(value),
						Timestamp: time.Now().Add(-time.Duration(2*round+i) * time.Hour),
					})
				}
			}
			_, err = producer.Produce(f.Ctx, "prices", records...)
			require.NoError(t, err)

			rebuilt := f.runPrices()
			for item := range 100 {
				require.Equal(t, fmt.Sprint(round), live(fmt.Sprint(item)), "item %d of the live view", item)
				require.Equal(t, fmt.Sprint(round), rebuilt(fmt.Sprint(item)), "item %d of the rebuilt view", item)
			}
		}
	})
}

func TestTheManualsPricesWithRetentionNeedCompaction(t *testing.T) {
	longtest.SkipSlow(t)
	for _, compact := range []bool{false, true} {
		run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
			f.Create("prices", stele.TopicConfig{Compact: compact, Retention: stele.Retention{Age: time.Minute}})
			f.Write("prices", 0, stele.Record{Key: []byte("tea"), Value: []byte("1")})
			virtual.Sleep(3 * time.Minute)
			f.Write("prices", 0, stele.Record{Key: []byte("tea"), Value: []byte("2")})

			if compact {
				require.Equal(t, "2", f.runPrices()("tea"))
			} else {
				require.ErrorIs(t, new(Prices).Run(f.Ctx, f.Current()), stele.ErrIncomplete)
			}
		})
	}
}
