package state_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/state"
)

func TestMain(m *testing.M) { testmain.Run(m) }

var errNotAllowed = errors.New("not allowed")

// A list appends each command, and returns its length.
type list struct {
	Items []string
	Epoch uint32

	applied, restores int
	before            func(command string) error // runs before Apply, if set
}

func (l *list) Apply(e state.Entry) (int, error) {
	if l.before != nil {
		if err := l.before(string(e.Command)); err != nil {
			return 0, err
		}
	}
	if string(e.Command) == "reject" {
		return 0, errNotAllowed
	}
	l.Items, l.Epoch = append(l.Items, string(e.Command)), e.Epoch
	l.applied++
	return len(l.Items), nil
}

func (l *list) Snapshot() (io.WriterTo, error) {
	data, err := json.Marshal(l)
	return bytes.NewReader(data), err
}

func (l *list) Restore(r io.Reader) error {
	l.Items = nil
	l.restores++
	return json.NewDecoder(r).Decode(l)
}

// A database is a list that survives restarts.
type database struct {
	list
	position []byte
	broken   error
}

func (d *database) Position() ([]byte, error) { return d.position, nil }

func (d *database) Commit(position []byte) error {
	if d.broken == nil {
		d.position = position
	}
	return d.broken
}

type fixture struct {
	*feature.Fixture
	T   *testing.T
	ctx context.Context
}

func withCluster(t *testing.T, nodes int, test func(fixture)) {
	virtual.Test(t, func(t *testing.T) { test(newFixture(t, nodes)) })
}

func newFixture(t *testing.T, nodes int, configure ...func(*stele.Config)) fixture {
	f := feature.Start(t, nodes, configure...)
	return fixture{f, t, f.Ctx}
}

func (f fixture) open(node int, m state.Machine[int], cfg state.Config) *state.Replica[int] {
	f.Helper()
	r, err := state.Open(f.ctx, f.Node(node), "list", m, cfg)
	require.NoError(f, err)
	return r
}

// add proposes n commands of about size bytes.
func (f fixture) add(r *state.Replica[int], n, size int) {
	f.Helper()
	for i := range n {
		_, err := r.Propose(f.ctx, bytes.Repeat([]byte{'a' + byte(i%26)}, size))
		require.NoError(f, err)
	}
}

func (f fixture) read(r *state.Replica[int], l *list) (seen list) {
	f.Helper()
	require.NoError(f, r.Read(f.ctx, func() { seen = *l }))
	return seen
}

func (f fixture) start(node int, topic string, partition uint32) stele.Offset {
	f.Helper()
	r, err := f.Node(node).NewReader(f.ctx, stele.TopicPartition{Topic: topic, Partition: partition}, stele.FromStart())
	require.NoError(f, err)
	defer r.Close()
	return r.Offset()
}

func TestEachCommandIsAppliedOnceThroughLeaderChanges(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		var lists [3]list
		var replicas [3]*state.Replica[int]
		for i := range replicas {
			replicas[i] = f.open(i, &lists[i], state.Config{})
		}
		var proposers sync.WaitGroup
		var results sync.Map // command to result
		for i, r := range replicas {
			proposers.Go(func() {
				for n := range 60 {
					command := fmt.Sprint(i, "-", n)
					length, err := r.Propose(f.ctx, []byte(command))
					assert.NoError(f, err)
					results.Store(command, length)
					time.Sleep(100 * time.Millisecond)
				}
			})
		}
		for range 2 {
			time.Sleep(time.Second)
			f.Partition(f.Leader(replicas[0].Topic(), 0))
			time.Sleep(4 * time.Second)
			f.Heal()
		}
		proposers.Wait()
		want := f.read(replicas[0], &lists[0]).Items
		require.Len(f, want, 180)
		for i, command := range want {
			result, _ := results.Load(command)
			require.Equal(f, i+1, result, command)
		}
		for i, r := range replicas {
			require.Equal(f, want, f.read(r, &lists[i]).Items)
		}
	})
}

func TestReadNeedsAQuorumAndReadLocalDoesNot(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		var a, b list
		ra, rb := f.open(0, &a, state.Config{}), f.open(1, &b, state.Config{})
		f.add(rb, 1, 1)
		f.Partition(1)
		time.Sleep(5 * time.Second)
		f.add(ra, 1, 1)
		require.NoError(f, rb.ReadLocal(f.ctx, func() { require.Len(f, b.Items, 1) }))
		short, cancel := context.WithTimeout(f.ctx, 5*time.Second)
		defer cancel()
		require.ErrorIs(f, rb.Read(short, func() { f.Error("a stale read") }), stele.ErrRetry)
		f.Heal()
		require.Len(f, f.read(rb, &b).Items, 2)
	})
}

func TestReadWaitsForCommittedCommands(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		var l list
		reader, writer := f.open(0, &l, state.Config{}), f.open(1, new(list), state.Config{})
		for n := 1; n <= 3; n++ {
			f.Partition(0)
			f.add(writer, 1, 1)
			f.Heal()
			require.Len(f, f.read(reader, &l).Items, n)
		}
	})
}

func TestReadWithoutAFunctionIsABarrier(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		var l list
		reader := f.open(0, &l, state.Config{})
		f.add(f.open(0, new(list), state.Config{}), 1, 1)
		require.NoError(f, reader.ReadLocal(f.ctx, nil))
		require.NoError(f, reader.Read(f.ctx, nil))
		require.NoError(f, reader.ReadLocal(f.ctx, func() { assert.Len(f, l.Items, 1) }))
	})
}

func TestRejectionIsAResult(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		r := f.open(0, new(list), state.Config{})
		_, err := r.Propose(f.ctx, []byte("reject"))
		require.ErrorIs(f, err, errNotAllowed)
		require.ErrorIs(f, err, stele.ErrRefused)
		require.ErrorAs(f, err, new(*state.RejectedError))
		_, err = r.Propose(f.ctx, make([]byte, state.MaxCommandSize+1))
		require.ErrorAs(f, err, new(*stele.TooLargeError))
		n, err := r.Propose(f.ctx, nil)
		require.NoError(f, err)
		require.Equal(f, 1, n)
	})
}

// A diary is a list that also keeps its entries.
type diary struct {
	list
	entries []state.Entry
}

func (d *diary) Apply(e state.Entry) (int, error) {
	d.entries = append(d.entries, e)
	return d.list.Apply(e)
}

func TestALaterReplicaSeesTheSameOffsetsAndTimes(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		var first, later diary
		r := f.open(0, &first, state.Config{})
		for i := range 2 {
			before := time.Now().Truncate(time.Millisecond)
			f.add(r, 1, 1)
			require.WithinRange(f, first.entries[i].Time, before, time.Now())
			time.Sleep(time.Second)
		}
		require.Less(f, first.entries[0].Offset, first.entries[1].Offset)
		f.read(f.open(0, &later, state.Config{}), &later.list)
		require.Equal(f, first.entries, later.entries)
	})
}

func TestAFailureStopsOneReplica(t *testing.T) {
	for name, before := range map[string]func() error{
		"panic": func() error { panic("bug") },
		"Fail":  func() error { return state.Fail(io.ErrShortWrite) },
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(f fixture) {
				var healthy list
				good := f.open(0, &healthy, state.Config{})
				bad := f.open(0, &list{before: func(string) error { return before() }}, state.Config{})
				_, err := bad.Propose(f.ctx, []byte("a"))
				require.ErrorIs(f, err, state.ErrFailed)
				require.ErrorIs(f, err, stele.ErrOutcomeUnknown)
				<-bad.Done()
				require.ErrorContains(f, bad.Err(), "offset 0")
				require.ErrorIs(f, bad.ReadLocal(f.ctx, func() { f.Error("a failed machine was read") }), state.ErrFailed)
				require.Equal(f, []string{"a"}, f.read(good, &healthy).Items)
			})
		})
	}
}

func TestSnapshotsTrimTheLogAndBringReplicasUpToDate(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		var first, stuck, late list
		gate := make(chan struct{})
		stuck.before = func(string) error { <-gate; return nil }
		cfg := state.Config{SnapshotBytes: 1 << 10}
		r := f.open(0, &first, cfg)
		lagging := f.open(1, &stuck, cfg)
		f.add(r, 1, 1)
		time.Sleep(time.Second)
		lost := make(chan error, 1)
		go func() { _, err := lagging.Propose(f.ctx, []byte("skipped")); lost <- err }()
		time.Sleep(time.Second)
		for range 3 { // snapshots of several chunks
			f.add(r, 1, len(strings.Join(f.read(r, &first).Items, ""))+300<<10)
			time.Sleep(15 * time.Second)
		}
		require.Greater(f, f.start(0, r.Topic(), 0), stele.Offset(2))
		require.Positive(f, f.start(0, r.Topic(), 1))
		f.add(r, 2, 1)
		want := f.read(r, &first).Items

		close(gate)
		require.ErrorIs(f, <-lost, state.ErrResultLost)
		require.Equal(f, want, f.read(lagging, &stuck).Items)
		joiner := f.open(2, &late, cfg)
		require.NoError(f, joiner.ReadLocal(f.ctx, func() {
			require.Equal(f, want, late.Items)
			require.Equal(f, [2]int{1, 2}, [2]int{late.restores, late.applied})
		}))
	})
}

// An unfinished snapshot fails after it has written several chunks.
type unfinished struct{ list }

func (u *unfinished) Snapshot() (io.WriterTo, error) { return u, nil }

func (u *unfinished) WriteTo(w io.Writer) (int64, error) {
	n, _ := w.Write(make([]byte, 1200<<10))
	return int64(n), io.ErrUnexpectedEOF
}

func TestAnUnfinishedSnapshotIsNeitherRestoredNorTrimmedTo(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		good, bad := f.open(0, new(list), state.Config{}), f.open(0, new(unfinished), state.Config{})
		f.add(good, 3, 1)
		require.NoError(f, good.Snapshot(f.ctx))
		for range 3 {
			f.add(good, 1, 1)
			require.ErrorIs(f, bad.Snapshot(f.ctx), io.ErrUnexpectedEOF)
		}
		require.Zero(f, f.start(0, good.Topic(), 0))
		var l list
		seen := f.read(f.open(0, &l, state.Config{}), &l)
		require.Len(f, seen.Items, 6)
		require.Equal(f, 3, seen.applied)
	})
}

func TestADurableMachineResumes(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		var db database
		other := f.open(0, new(list), state.Config{})
		f.add(f.open(1, &db, state.Config{}), 3, 1)
		require.NoError(f, other.Snapshot(f.ctx))
		f.Kill(1)
		f.add(other, 2, 1)
		f.Restart(1)
		r := f.open(1, &db, state.Config{})
		require.Equal(f, [2]int{0, 5}, [2]int{db.restores, db.applied}, "nothing is applied twice")

		require.NoError(f, r.ReadLocal(f.ctx, func() { db.broken = io.ErrShortWrite }))
		_, err := r.Propose(f.ctx, []byte("x"))
		require.ErrorIs(f, err, state.ErrFailed, "no result without a commit")
		db.broken = nil

		require.NoError(f, f.Node(0).DeleteTopic(f.ctx, r.Topic()))
		<-other.Done()
		require.ErrorIs(f, other.Err(), stele.ErrTopicDeleted)
		f.add(f.open(0, new(list), state.Config{}), 10, 1)
		_, err = state.Open(f.ctx, f.Node(0), "list", &db, state.Config{})
		require.ErrorIs(f, err, state.ErrPosition)
	})
}

func TestClosing(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		gate := make(chan struct{})
		idle := f.open(0, new(list), state.Config{})
		hung := f.open(0, &list{before: func(string) error { <-gate; return nil }}, state.Config{})
		f.add(idle, 1, 1)
		synctest.Wait()
		short, cancel := context.WithTimeout(f.ctx, time.Second)
		defer cancel()
		require.ErrorIs(f, hung.Close(short), context.DeadlineExceeded)
		f.Stop(0)
		<-idle.Done()
		_, err := idle.Propose(f.ctx, nil)
		require.ErrorIs(f, err, stele.ErrClosed)
		close(gate)
		require.NoError(f, hung.Close(f.ctx))
	})
}

func TestOnlyTheMachineChangesItsTopic(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		r, n := f.open(0, new(list), state.Config{}), f.Node(0)
		f.add(r, 1, 1)
		_, err := n.CreateTopic(f.ctx, "other", stele.TopicConfig{Partitions: 2})
		require.NoError(f, err)
		p, err := n.NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)
		for name, err := range map[string]error{
			"Produce":       errOf(p.Produce(f.ctx, r.Topic(), stele.Record{})),
			"Accept":        errOf(n.Accept(f.ctx, r.Topic(), stele.Record{})),
			"CreateTopic":   errOf(n.CreateTopic(f.ctx, "_stele.mine", stele.TopicConfig{})),
			"SetRetention":  errOf(n.SetRetention(f.ctx, r.Topic(), stele.Retention{Age: time.Hour})),
			"UpdateTopic":   errOf(n.UpdateTopic(f.ctx, r.Topic(), func(c *stele.TopicConfig) { c.Compact = true })),
			"a window":      errOf(n.SetDeduplicationWindow(f.ctx, r.Topic(), time.Hour)),
			"AddPartitions": errOf(n.AddPartitions(f.ctx, r.Topic(), 3)),
			"DeleteRecords": n.DeleteRecords(f.ctx, stele.TopicPartition{Topic: r.Topic()}, 1),
			"CreateQueue":   errOf(n.CreateQueue(f.ctx, r.Topic(), "q", stele.QueueConfig{})),
			"dead letters":  errOf(n.CreateQueue(f.ctx, "other", "q", stele.QueueConfig{DeadLetter: r.Topic()})),
			"as a child":    n.Attach(f.ctx, "other", r.Topic(), stele.AttachConfig{}),
			"as a parent":   n.Attach(f.ctx, r.Topic(), "other", stele.AttachConfig{}),
			"a bad name":    errOf(state.Open(f.ctx, n, "a/b", new(list), state.Config{})),
		} {
			assert.ErrorAs(f, err, new(*stele.InvalidError), name)
		}
	})
}

func TestARestoreKeepsTheKindOfATopic(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		machine, n := f.open(0, new(list), state.Config{}).Topic(), f.Node(0)
		require.NoError(f, errOf(n.CreateTopic(f.ctx, "plain", stele.TopicConfig{Partitions: 2})))
		var archive bytes.Buffer
		require.NoError(f, errOf(backup.Write(f.ctx, n, &archive, backup.Config{})))
		rename := func(from, to string) error {
			cfg := backup.RestoreConfig{Topics: []string{from}, Rename: map[string]string{from: to}}
			return errOf(backup.Restore(f.ctx, n, cfg, bytes.NewReader(archive.Bytes())))
		}
		longest := "_stele.state." + string(bytes.Repeat([]byte{'x'}, 128))
		for _, to := range []string{"copy", "_stele.kv.list", "_stele.state", "_stele.state.", longest + "x"} {
			assert.ErrorAs(f, rename(machine, to), new(*stele.InvalidError), to)
		}
		assert.ErrorAs(f, rename("plain", "_stele.kv.plain"), new(*stele.InvalidError))
		assert.NoError(f, rename(machine, longest))
	})
}

func errOf[T any](_ T, err error) error { return err }

func TestBackupsHoldAMatchingSnapshotAndLog(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		var original list
		r := f.open(0, &original, state.Config{SnapshotBytes: 1 << 10})
		var archives []io.Reader
		var cursor backup.Cursor
		for round := range 4 {
			// Each increment begins behind several trims, and more cross it.
			for range 3 {
				f.add(r, 2, 1)
				require.NoError(f, r.Snapshot(f.ctx))
			}
			before := len(f.read(r, &original).Items)
			var busy sync.WaitGroup
			busy.Go(func() {
				for range 10 {
					assert.NoError(f, errOf(r.Propose(f.ctx, nil)))
					assert.NoError(f, r.Snapshot(f.ctx))
				}
			})
			var archive bytes.Buffer
			summary, err := backup.Write(f.ctx, f.Node(0), &archive, backup.Config{Since: cursor})
			busy.Wait()
			require.NoError(f, err)
			require.Zero(f, summary.Lost)
			archives, cursor = append(archives, bytes.NewReader(archive.Bytes())), summary.Cursor

			name := fmt.Sprint("copy", round)
			for _, a := range archives {
				_, _ = a.(io.Seeker).Seek(0, io.SeekStart)
			}
			_, err = backup.Restore(f.ctx, f.Node(0), backup.RestoreConfig{Topics: []string{r.Topic()}, Rename: map[string]string{r.Topic(): "_stele.state." + name}}, archives...)
			require.NoError(f, err)
			var restored list
			copied, err := state.Open(f.ctx, f.Node(0), name, &restored, state.Config{})
			require.NoError(f, err)
			items := f.read(copied, &restored).Items
			require.GreaterOrEqual(f, len(items), before)
			require.Equal(f, f.read(r, &original).Items[:len(items)], items)
			f.add(copied, 1, 1)
			require.Equal(f, uint32(1), f.read(copied, &restored).Epoch)
			require.NoError(f, f.Node(0).DeleteTopic(f.ctx, copied.Topic()))
		}
	})
}
