package state_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/state"
	"github.com/stelelog/stele/transport"
)

func listOf(items ...string) func() (io.WriterTo, error) { return (&list{Items: items}).Snapshot }

// An upload is the snapshot of a list with one item. It calls midway after its first chunk.
type upload struct {
	item   string
	midway func() error
	closes int
}

func (u *upload) open() (io.WriterTo, error) { return u, nil }
func (u *upload) Close() error               { u.closes++; return nil }

func (u *upload) WriteTo(w io.Writer) (int64, error) {
	_, _ = io.WriteString(w, `{"Items":`+strings.Repeat(" ", 513<<10)) // the next write repeats an error
	if err := u.midway(); err != nil {
		return 0, err
	}
	_, err := fmt.Fprintf(w, "[%q]}", u.item)
	return 0, err
}

func TestALoadReachesEveryCopyOnce(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		var loader, running list
		var db database
		r := f.open(0, &running, state.Config{})
		leader := f.lead(r, 1)
		f.open(2, &db, state.Config{})
		f.Kill(2)

		remote, err := state.Open(f.ctx, f.Connect(), "list", &loader, state.Config{})
		require.NoError(f, err)
		require.NoError(f, remote.Load(f.ctx, listOf("old")))
		require.Equal(f, []string{"old"}, loader.Items)
		f.OK(leader.Propose(f.ctx, []byte("new")))
		want := []string{"old", "new"}
		require.Equal(f, want, running.Items)
		require.Equal(f, want, f.items(1))

		unused := func() (io.WriterTo, error) { f.Error("the old state was read again"); return nil, io.EOF }
		f.Restart(2)
		for range 2 {
			durable := f.open(2, &db, state.Config{})
			require.ErrorIs(f, durable.Load(f.ctx, unused), state.ErrLoaded)
			require.Equal(f, want, db.Items)
			require.Equal(f, 1, db.restores)
			require.NoError(f, durable.Close(f.ctx))
		}

		f.trimAll(r)
		f.Until("this replica has trimmed the chunks too", func() bool { return f.start(0, r.Topic(), 1) > 0 })
		require.Equal(f, want, f.items(1))
		require.ErrorIs(f, f.open(1, new(list), state.Config{}).Load(f.ctx, unused), state.ErrLoaded)
	})
}

func TestALoadThatIsOvertakenChangesNothing(t *testing.T) {
	for _, c := range []struct {
		name       string
		midway     func(fixture, *state.Replica[int]) error
		err, again error // of the load, and of the next
		want       string
	}{
		{"by a load", func(f fixture, r *state.Replica[int]) error {
			return r.Load(f.ctx, listOf("winner"))
		}, state.ErrLoaded, state.ErrLoaded, "winner"},
		{"by a command", func(f fixture, r *state.Replica[int]) error {
			return errOf(r.Propose(f.ctx, []byte("command")))
		}, state.ErrNotEmpty, state.ErrNotEmpty, "command"},
		{"by a leader's command", func(f fixture, r *state.Replica[int]) error {
			return errOf(f.lead(r, 1).Propose(f.ctx, []byte("command")))
		}, state.ErrNotEmpty, state.ErrNotEmpty, "command"},
		{"by a trim", func(f fixture, r *state.Replica[int]) error {
			f.lead(r, 1)
			f.trimAll(r)
			return nil
		}, stele.ErrRetry, nil, "again"},
		{"by its own error", func(fixture, *state.Replica[int]) error { return errNotAllowed }, errNotAllowed, nil, "again"},
		{"by its own panic", func(fixture, *state.Replica[int]) error { panic("bug") }, stele.ErrRetry, nil, "again"},
	} {
		t.Run(c.name, func(t *testing.T) {
			withCluster(t, 1, func(f fixture) {
				var l list
				r := f.open(0, &l, state.Config{})
				other := f.open(0, new(list), state.Config{})
				u := &upload{item: "loser", midway: func() error { return c.midway(f, other) }}
				require.ErrorIs(f, r.Load(f.ctx, u.open), c.err)
				require.Equal(f, 1, u.closes)

				require.ErrorIs(f, r.Load(f.ctx, listOf("again")), c.again)
				require.Equal(f, []string{c.want}, l.Items)
				require.Equal(f, l.Items, f.items(0))
			})
		})
	}
}

func TestOneOfConcurrentLoadsWinsAfterALoaderHasDied(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		dying := &upload{item: "dead", midway: func() error { f.Kill(2); return nil }}
		require.ErrorIs(f, f.open(2, new(list), state.Config{}).Load(f.ctx, dying.open), stele.ErrClosed)
		require.Empty(f, f.items(0))

		var loaders, halfway sync.WaitGroup
		winners := make(chan string, 2)
		halfway.Add(2)
		for node := range 2 {
			r := f.open(node, new(list), state.Config{})
			u := &upload{item: fmt.Sprint(node), midway: func() error { halfway.Done(); halfway.Wait(); return nil }}
			loaders.Go(func() {
				if err := r.Load(f.ctx, u.open); err == nil {
					winners <- u.item
				} else {
					assert.ErrorIs(f, err, state.ErrLoaded)
				}
			})
		}
		loaders.Wait()

		require.Len(f, winners, 1)
		f.Restart(2)
		require.Equal(f, []string{<-winners}, f.items(2))
	})
}

// A brittle database fails in Restore, and keeps its state and position.
type brittle struct{ *database }

func (brittle) Restore(io.Reader) error { return io.ErrShortWrite }

func TestADurableMachineRepeatsAnInterruptedLoad(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		var db database
		r := f.open(0, brittle{&db}, state.Config{})
		require.ErrorIs(f, r.Load(f.ctx, listOf("old")), stele.ErrOutcomeUnknown)

		r = f.open(0, &db, state.Config{})
		require.Equal(f, []string{"old"}, db.Items)
		require.ErrorIs(f, r.Load(f.ctx, listOf("old")), state.ErrLoaded)
	})
}

func TestAnUnreadableLoadSaysHowToStartOver(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		r := f.open(0, new(list), state.Config{})
		err := r.Load(f.ctx, func() (io.WriterTo, error) { return strings.NewReader("not JSON"), nil })
		require.ErrorIs(f, err, state.ErrFailed)
		_, err = state.Open(f.ctx, f.Node(0), "list", new(list), state.Config{})
		require.ErrorContains(f, err, "delete the topic "+r.Topic())

		require.NoError(f, f.Node(0).DeleteTopic(f.ctx, r.Topic()))
		require.NoError(f, f.open(0, new(list), state.Config{}).Load(f.ctx, listOf("old")))
	})
}

// A forced recovery may keep a load's entry without its chunks. A trim of the chunks stands in for that.
func TestALoadWithoutItsChunksIsNotSkipped(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		r := f.open(0, new(list), state.Config{})
		require.NoError(f, r.Load(f.ctx, listOf("old")))
		parts := f.Node(0).Internals()
		topic, err := parts.Meta.Topic(r.Topic())
		require.NoError(f, err)
		chunks := ext.Partition{Incarnation: topic.Incarnation, Index: 1}
		require.NoError(f, parts.Topics.Internals().Loader.Trim(f.ctx, chunks, 1))

		require.ErrorIs(f, errOf(state.Open(f.ctx, f.Node(0), "list", new(list), state.Config{})), state.ErrNoSnapshot)
		require.NoError(f, r.Snapshot(f.ctx))
		require.Equal(f, []string{"old"}, f.items(0))
	})
}

func TestErasureRemovesALoadAndKeepsItsEffect(t *testing.T) {
	longtest.SkipSlow(t)
	eraseALoad(t, 0)
	eraseALoad(t, 45*time.Minute) // the load is the first entry of its segment
}

func eraseALoad(t *testing.T, pause time.Duration) {
	virtual.Test(t, func(t *testing.T) {
		f := newFixture(t, 1, func(cfg *stele.Config) {
			cfg.EraseWithin = time.Hour
			cfg.Tick = 250 * time.Millisecond
		})
		f.Allow(2 * time.Hour)
		f.ctx = f.Ctx
		r := f.open(0, new(list), state.Config{})
		time.Sleep(15 * time.Minute) // a step of erasure must leave an unused machine empty

		f.lead(r, 2)
		time.Sleep(pause)

		const old = `{"Items": ["kept"], "Dropped": "secret"}`
		require.NoError(f, r.Load(f.ctx, func() (io.WriterTo, error) { return strings.NewReader(old), nil }))
		require.Contains(f, f.Text(r.Topic()), "secret")
		time.Sleep(25 * time.Minute) // a step and a poll for each of two snapshots
		require.NotContains(f, f.Text(r.Topic()), "secret")

		require.Equal(f, []string{"kept"}, f.items(0))
		require.ErrorIs(f, errOf(f.open(0, new(list), state.Config{}).Lead(f.ctx, 1)), state.ErrDeposed)
	})
}

func (f fixture) backup(node *stele.Node) []byte {
	f.Helper()
	var file bytes.Buffer
	f.OK(backup.Write(f.ctx, node, &file, backup.Config{}))
	return file.Bytes()
}

func (f fixture) restore(file []byte) error {
	return errOf(backup.Restore(f.ctx, f.Node(0), backup.RestoreConfig{}, bytes.NewReader(file)))
}

func TestABackupKeepsTheLoadAndTheFence(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		r := f.open(0, new(list), state.Config{})
		require.NoError(f, r.Load(f.ctx, listOf("old")))
		deposed := f.lead(r, 1)
		f.OK(f.lead(r, 2).Propose(f.ctx, []byte("new")))
		f.requireDeposed(deposed)
		whole := f.backup(f.Node(0))
		f.trimAll(r)

		for _, file := range [][]byte{whole, f.backup(f.Node(0))} {
			require.NoError(f, f.Node(0).DeleteTopic(f.ctx, r.Topic()))
			require.NoError(f, f.restore(file))
			restored := f.open(0, new(list), state.Config{})
			require.ErrorIs(f, restored.Load(f.ctx, listOf()), state.ErrLoaded)
			require.ErrorIs(f, errOf(restored.Lead(f.ctx, 1)), state.ErrDeposed)
			f.OK(f.lead(restored, 3).Propose(f.ctx, []byte("restored")))
			require.Equal(f, []string{"old", "new", "restored"}, f.items(0))
		}
	})
}

// An uneven transport delays each call by up to 200 ms.
type uneven struct {
	transport.Transport
	calls atomic.Uint64
}

func (u *uneven) Call(ctx context.Context, to, method string, request []byte) ([]byte, error) {
	random := rand.New(rand.NewPCG(1, u.calls.Add(1)))
	time.Sleep(time.Duration(random.IntN(800)) * time.Millisecond)
	return u.Transport.Call(ctx, to, method, request)
}

func TestABackupDuringALoadHasAllOfItOrNothing(t *testing.T) {
	longtest.SkipSlow(t)
	withCluster(t, 1, func(f fixture) {
		client := f.Connect(func(cfg *stele.ClientConfig) { cfg.Transport = &uneven{Transport: cfg.Transport} })
		r := f.open(0, new(list), state.Config{})
		files := make([]bytes.Buffer, 100)
		var backups sync.WaitGroup
		for i := range files { // the load finds them at all stages
			backups.Go(func() { assert.NoError(f, errOf(backup.Write(f.ctx, client, &files[i], backup.Config{}))) })
			time.Sleep(60 * time.Millisecond)
		}
		require.NoError(f, r.Load(f.ctx, listOf("old")))
		backups.Wait()

		seen := map[string]bool{}
		for i := range files {
			require.NoError(f, f.Node(0).DeleteTopic(f.ctx, r.Topic()))
			require.NoError(f, f.restore(files[i].Bytes()))
			seen[fmt.Sprint(f.items(0))] = true
		}
		require.Equal(f, map[string]bool{"[]": true, "[old]": true}, seen)
	})
}

// chunks returns the number of full chunks in a machine's topic.
func (f fixture) chunks(topic string) (n int) {
	for _, record := range f.Read(topic) {
		n += len(record.Value) / (512 << 10)
	}
	return n
}

// failLoad calls Load with a source that fails after its first chunk, and gives the cleanup time.
func (f fixture) failLoad(r *state.Replica[int]) {
	f.Helper()
	u := &upload{midway: func() error { return errNotAllowed }}
	require.ErrorIs(f, r.Load(f.ctx, u.open), errNotAllowed)
	time.Sleep(time.Second)
}

func TestFailedLoadsDoNotAccumulate(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		r := f.open(0, new(list), state.Config{})
		for range 3 {
			f.failLoad(r)
			require.Zero(f, f.chunks(r.Topic()))
		}

		ctx, cancel := context.WithCancel(f.ctx)
		defer cancel()
		late := &upload{midway: func() error { cancel(); return nil }}
		require.ErrorIs(f, r.Load(ctx, late.open), stele.ErrRetry)
		time.Sleep(time.Second)
		require.Zero(f, f.chunks(r.Topic()))

		var db database
		require.NoError(f, f.open(0, &db, state.Config{}).Load(f.ctx, listOf("old")))
		require.Equal(f, []string{"old"}, db.Items)
		require.Equal(f, db.Items, f.items(0))
	})
}

func TestCleanupRemovesCrashedLoadsAndSparesARunningOne(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		for range 3 {
			dying := &upload{midway: func() error { f.Kill(0); return nil }}
			require.Error(f, f.open(0, new(list), state.Config{}).Load(f.ctx, dying.open))
			f.Restart(0)
		}

		r := f.open(0, new(list), state.Config{})
		other := f.open(0, new(list), state.Config{})
		time.Sleep(40 * time.Second)
		running := &upload{item: "old", midway: func() error {
			time.Sleep(40 * time.Second) // only now do the crashed loads count as abandoned
			f.failLoad(other)
			return nil
		}}
		require.NoError(f, r.Load(f.ctx, running.open))

		require.Equal(f, 3, f.chunks(r.Topic()), "the running load's chunk, and one on each side")
		require.Equal(f, []string{"old"}, f.items(0))
	})
}

// A slowUpload writes a chunk of padding each minute, and then a list with the item "kept".
type slowUpload struct{ minutes int }

func (u slowUpload) WriteTo(w io.Writer) (int64, error) {
	_, _ = io.WriteString(w, `{"Dropped": "secret", "Items":`) // a later write repeats an error
	for range u.minutes {
		_, _ = io.WriteString(w, strings.Repeat(" ", 512<<10))
		time.Sleep(time.Minute)
	}
	_, err := io.WriteString(w, `["kept"]}`)
	return 0, err
}

func withErasure(t *testing.T, test func(fixture)) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		f := newFixture(t, 1, func(cfg *stele.Config) {
			cfg.EraseWithin = time.Hour
			cfg.Tick = 250 * time.Millisecond
		})
		f.Allow(3 * time.Hour)
		f.ctx = f.Ctx
		test(f)
	})
}

// Any entry in the log of an empty machine makes erasure due.
func TestErasureDoesNotOvertakeALongLoad(t *testing.T) {
	for name, before := range map[string]func(fixture, *state.Replica[int]){
		"after a failed load": fixture.failLoad,
		"after Lead":          func(f fixture, r *state.Replica[int]) { f.lead(r, 1) },
	} {
		t.Run(name, func(t *testing.T) {
			withErasure(t, func(f fixture) {
				r := f.open(0, new(list), state.Config{})
				before(f, r)

				require.NoError(f, r.Load(f.ctx, func() (io.WriterTo, error) { return slowUpload{15}, nil }))
				require.True(f, strings.Contains(f.Text(r.Topic()), "secret"))

				time.Sleep(25 * time.Minute) // as after a quick load
				require.False(f, strings.Contains(f.Text(r.Topic()), "secret"))
				require.Equal(f, []string{"kept"}, f.items(0))
			})
		})
	}
}

func TestErasureDoesNotWaitForACrashedLoad(t *testing.T) {
	withErasure(t, func(f fixture) {
		r := f.open(0, new(list), state.Config{})
		f.lead(r, 1)
		dying := &upload{midway: func() error { f.Kill(0); return nil }}
		require.Error(f, r.Load(f.ctx, dying.open))
		f.Restart(0)

		r = f.open(0, new(list), state.Config{})
		require.Equal(f, 1, f.chunks(r.Topic()))
		time.Sleep(40 * time.Minute)
		require.Zero(f, f.chunks(r.Topic()))
	})
}
