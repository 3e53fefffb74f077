package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

func (m *testMachine) applyEntry(entry []byte) storage.Verdict {
	m.index++
	return m.state.Apply(m.index, storage.EntryNormal, entry).Verdict
}

// rewoundMachine has five records with corrected stamps, of which two have expired.
func rewoundMachine() *testMachine {
	m := newMachine()
	m.now = someTime.Add(year)
	m.send(1, 0, 0, 2)
	m.send(1, 0, 2, 3)
	m.now, m.last = someTime, someTime
	m.applyEntry(batch.NewRewind(someIncarnation, true, m.now))
	m.applyEntry(batch.NewExpire(someIncarnation, 2, false, m.now))
	return m
}

func TestTimelineGolden(t *testing.T) {
	for name, data := range map[string][]byte{
		"expire-v1.golden":    batch.NewExpire(someIncarnation, 300, true, someTime),
		"rewind-v1.golden":    batch.NewRewind(someIncarnation, true, someTime),
		"producers-v3.golden": rewoundMachine().state.AppendSnapshot(nil),
	} {
		require.Equal(t, golden(t, name, data), data, name)
	}
}

func TestTimelineRewindResumesProducerExpiry(t *testing.T) {
	m := rewoundMachine()
	m.reopen(t)
	m.now = someTime.Add(ProducerExpiry - time.Minute)
	require.Equal(t, storage.VerdictDuplicate, m.send(1, 0, 2, 3).Verdict)
	m.now = m.now.Add(2 * time.Minute)
	require.Equal(t, data(5, 1), m.send(0, 0, 0, 1))
	require.Zero(t, m.state.producers.Len())
}

func TestTimelineRefusesExpiry(t *testing.T) {
	m := rewoundMachine()
	expire := func(start storage.Offset) storage.Verdict {
		return m.applyEntry(batch.NewExpire(someIncarnation, start, true, m.now))
	}
	require.Equal(t, storage.VerdictRefused, expire(6))
	require.Equal(t, storage.VerdictRefused, expire(-1))
	m.applyEntry(batch.NewClosing(record.KindRetire, someIncarnation, 1, m.now))
	m.reopen(t)
	require.Equal(t, storage.VerdictRefused, expire(5), "during a deletion's grace period")
	m.applyEntry(batch.NewClosing(record.KindRestore, someIncarnation, 1, m.now))
	require.Equal(t, storage.VerdictBoundary, expire(5))
}

// All replicas refuse a batch stamped by a slow clock, with an error that allows a retry.
//
// Property: P1, R11
func TestStampsNeverStepBack(t *testing.T) {
	m := newMachine()
	m.send(0, 0, 0, 3)
	stamped := func(by time.Duration) Decision {
		m.index++
		return m.state.Apply(m.index, storage.EntryNormal, encode(batch.Info{Incarnation: someIncarnation}, m.now.Add(by), record.Record{Value: []byte("x")}))
	}
	d := stamped(-time.Millisecond)
	require.Equal(t, storage.VerdictRefused, d.Verdict)
	require.ErrorIs(t, d.Err, raftlog.ErrRetry)
	m.reopen(t)
	require.Equal(t, storage.VerdictRefused, stamped(-time.Millisecond).Verdict)
	require.Equal(t, data(3, 1), stamped(0))
	require.Equal(t, data(4, 1), stamped(time.Hour))
	require.Equal(t, storage.VerdictRefused, stamped(time.Minute).Verdict)
}
