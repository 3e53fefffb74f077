package metastore

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/raftlog"
)

// snapshotAt returns a snapshot of the log's state at an index.
func snapshotAt(t *testing.T, g Genesis, log []raftlog.Entry, at raftlog.Index) []byte {
	t.Helper()
	m := mustOpenMachine(t, simfs.New(1), g)
	applyTo(t, m, rand.New(rand.NewPCG(1, 1)), log, at)
	var b bytes.Buffer
	_, err := m.snapshot(&b)
	require.NoError(t, err)
	require.NoError(t, m.db.close())
	return b.Bytes()
}

// writeSnapshot writes a snapshot of v, as a source would.
func writeSnapshot(w io.Writer, v view, f format, at applied) error {
	out := chunkWriter{w: w}
	out.header(f, at)
	var body []byte
	var pairs uint64
	err := v.scan(nil, func(key, value []byte) error {
		if !inHeader(key) {
			body = codec.AppendBytes(codec.AppendBytes(body, string(key)), string(value))
			pairs++
		}
		return nil
	})
	if len(body) > 0 {
		out.write(chunkPairs, body)
	}
	out.write(chunkEnd, appendUint(nil, pairs))
	return errors.Join(err, out.err)
}

// readSnapshot reads a complete snapshot.
func readSnapshot(r io.Reader, header func(format, applied) error, put func(key, value []byte) error) error {
	return readState(&chunkReader{r: r}, func(f format, at applied) ([]byte, error) { return nil, header(f, at) }, put)
}

// snapshot writes the current state and returns its position.
func (m *machine) snapshot(w io.Writer) (applied, error) {
	s, err := m.source()
	if err != nil {
		return applied{}, err
	}
	err = s.write(&chunkWriter{w: w}, nil, func(int) error { return nil })
	return s.at, errors.Join(err, s.close())
}

// restore installs a snapshot as Store.install does, but without resetting the log. A snapshot
// that is old, corrupt or truncated changes nothing. It must not run concurrently with Apply.
func (m *machine) restore(r io.Reader) error {
	st, err := m.stage()
	if err != nil {
		return err
	}
	err = st.receive(&chunkReader{r: r})
	var c *catalog
	if err == nil {
		c, err = st.check()
	}
	if err == nil {
		err = st.mark(1)
	}
	if err == nil {
		err = st.use(c)
	}
	if err != nil {
		err = errors.Join(err, st.discard())
	}
	return err
}

func TestASnapshotOfManyChunksRestores(t *testing.T) {
	g := testGenesis(3)
	log := []raftlog.Entry{{Index: 2, Term: 1, Data: encodeCommand(createTopic{inc(1), "big", TopicConfig{Partitions: 3_000, Replicas: 3}})}}
	want := history(t, log, g)
	snapshot := snapshotAt(t, g, log, 2)
	require.Greater(t, len(snapshot), chunkTarget)
	m := mustOpenMachine(t, simfs.New(2), g)
	before, next, departures := m.mu.changes, m.mu.changed.Wait(), m.mu.departures
	require.NoError(t, m.restore(bytes.NewReader(snapshot)))
	require.Equal(t, want[2], m.hash(t))
	m.requireCatalog(t)
	require.Greater(t, m.mu.changes, before, "watchers are woken")
	require.Greater(t, m.mu.departures, departures, "there may have been one that it never saw")
	<-next
	require.NoError(t, m.db.close())
}

// Property: R24
func TestBadSnapshotChangesNothing(t *testing.T) {
	g := testGenesis(3)
	log := script(6, 3, 60)
	want := history(t, log, g)
	snapshot := snapshotAt(t, g, log, 40)
	m := mustOpenMachine(t, simfs.New(2), g)
	r := rand.New(rand.NewPCG(1, 1))
	applyTo(t, m, r, log, 30)
	refused := func(b []byte, why string, args ...any) {
		t.Helper()
		require.Error(t, m.restore(bytes.NewReader(b)), append([]any{why}, args...)...)
	}
	stride := 1
	if longtest.Quick() {
		stride = 7
	}
	for cut := r.IntN(stride); cut < len(snapshot); cut += stride {
		refused(snapshot[:cut], "cut at %d", cut)
	}
	for at := r.IntN(stride); at < len(snapshot); at += stride {
		b := bytes.Clone(snapshot)
		b[at] ^= 1 << r.IntN(8)
		refused(b, "flipped at %d", at)
	}
	refused(snapshotAt(t, g, log, 30), "not ahead")
	refused(snapshotAt(t, g, log, 12), "late")
	require.Equal(t, want[30], m.hash(t))
	m.requireCatalog(t)
	applyTo(t, m, r, log, 35)
	require.NoError(t, m.restore(bytes.NewReader(snapshot)))
	require.ErrorIs(t, m.restore(bytes.NewReader(snapshot)), errSnapshotOld, "a duplicate")
	require.Equal(t, want[40], m.hash(t))
	applyTo(t, m, r, log, 61)
	require.Equal(t, want[61], m.hash(t))
	require.NoError(t, m.db.close())
}

func TestInconsistentSnapshotIsRejected(t *testing.T) {
	g := testGenesis(1)
	v := seeded(t, g)
	_, err := v.exec(t, createTopic{inc(1), "orders", TopicConfig{}})
	require.NoError(t, err)
	v[string(keyNode(tableLoad, 1))] = load{5, 5}.encode()
	var b bytes.Buffer
	require.NoError(t, writeSnapshot(&b, v, format{layoutVersion, NewestCommand}, applied{9, 2, raftlog.ConfState{}}))
	m := mustOpenMachine(t, simfs.New(1), g)
	before := m.hash(t)
	var state *StateError
	require.ErrorAs(t, m.restore(&b), &state)
	require.Equal(t, before, m.hash(t))
	require.NoError(t, m.db.close())
}

func TestASnapshotWriterThatFailsEndsIt(t *testing.T) {
	m := mustOpenMachine(t, simfs.New(1), testGenesis(1))
	want := errors.New("gone")
	_, err := m.snapshot(failingWriter{want})
	require.ErrorIs(t, err, want)
	require.NoError(t, m.db.close())
}

type failingWriter struct{ err error }

func (w failingWriter) Write([]byte) (int, error) { return 0, w.err }

var _ io.Writer = failingWriter{}
