package topic_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func (m *machine) applyEntry(entry []byte) storage.Verdict {
	m.index++
	return m.state.Apply(m.index, storage.EntryNormal, entry).Verdict
}

// rewoundMachine has five records with corrected stamps, of which two have expired.
func rewoundMachine() *machine {
	m := newMachine()
	m.now = someTime.Add(year)
	m.send(1, 0, 0, 2)
	m.send(1, 0, 2, 3)
	m.now, m.last = someTime, someTime
	m.applyEntry(topic.NewRewind(someIncarnation, true, m.now))
	m.applyEntry(topic.NewExpire(someIncarnation, 2, false, m.now))
	return m
}

func TestTimelineGolden(t *testing.T) {
	for name, data := range map[string][]byte{
		"expire-v1.golden":    topic.NewExpire(someIncarnation, 300, true, someTime),
		"rewind-v1.golden":    topic.NewRewind(someIncarnation, true, someTime),
		"producers-v3.golden": rewoundMachine().state.Snapshot(),
	} {
		require.Equal(t, golden(t, name, data), data, name)
	}
}

func TestTimelineRewindResumesProducerExpiry(t *testing.T) {
	m := rewoundMachine()
	m.reopen(t)
	m.now = someTime.Add(topic.ProducerExpiry - time.Minute)
	require.Equal(t, storage.VerdictDuplicate, m.send(1, 0, 2, 3).Verdict)
	m.now = m.now.Add(2 * time.Minute)
	require.Equal(t, data(5, 1), m.send(0, 0, 0, 1))
	require.Zero(t, m.state.Producers().Len())
}

func TestTimelineRefusesExpiry(t *testing.T) {
	m := rewoundMachine()
	expire := func(start storage.Offset) storage.Verdict {
		return m.applyEntry(topic.NewExpire(someIncarnation, start, true, m.now))
	}
	require.Equal(t, storage.VerdictRefused, expire(6))
	require.Equal(t, storage.VerdictRefused, expire(-1))
	m.applyEntry(topic.NewClosing(topic.KindRetire, someIncarnation, 1, m.now))
	m.reopen(t)
	require.Equal(t, storage.VerdictRefused, expire(5), "during a deletion's grace period")
	m.applyEntry(topic.NewClosing(topic.KindRestore, someIncarnation, 1, m.now))
	require.Equal(t, storage.VerdictBoundary, expire(5))
}

func TestTimelineRewindHoldsBackLaterBatches(t *testing.T) {
	r := open(t, topic.PartitionConfig{})
	var h history
	future := encode(topic.BatchInfo{Incarnation: someIncarnation}, time.Now().Add(year), record("future"))
	_, err := r.apply([]raftlog.Entry{h.commit(storage.EntryNormal, future)})
	require.NoError(t, err)
	require.NoError(t, r.partition.Enqueue(topic.NewRewind(someIncarnation, false, time.Now())))
	require.NoError(t, r.partition.Append(topic.ProducerBatch{}, []topic.Record{record("next")}, func(topic.Ack) {}))
	r.commit(t, &h, 1)
	require.Less(t, topic.UncheckedBatch(r.waiting()[0]).Stamp(), time.Now().Add(year/2).UnixMilli())
	require.Equal(t, storage.VerdictData, r.commit(t, &h, 1)[0].Verdict)
}
