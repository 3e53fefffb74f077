package partition

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

func TestConflictIsRemembered(t *testing.T) {
	s := NewState(storage.Incarnation{1})
	apply := func(sequence record.Sequence, next storage.Offset) Decision {
		var err error
		s, err = ReadSnapshot(s.AppendSnapshot(nil), s.incarnation)
		require.NoError(t, err)
		return s.Apply(s.index+1, storage.EntryNormal, batch.Of(oneRecord(record.ProducerBatch{ID: 1, Epoch: 1, First: sequence})).WithCondition(next).Bytes())
	}
	conflict := &record.ConflictError{Expected: 1, Next: 0}
	require.Equal(t, conflict, apply(0, 1).Err)
	require.Equal(t, storage.VerdictData, apply(1, 0).Verdict)
	require.Equal(t, conflict, apply(0, 1).Err, "a delayed copy, whose condition now holds")
	require.Equal(t, storage.VerdictDuplicate, apply(1, 0).Verdict, "a retry, whose condition no longer holds")
}

func TestLogStartBeyondTheLogIsRefused(t *testing.T) {
	incarnation := storage.Incarnation{1}
	s := NewState(incarnation)
	for i, start := range []storage.LogStart{{Index: 5, Term: 1}, {Index: 6, Term: 1}, {Index: 4, Term: 1, Offset: 1}, {Index: 4, Term: 1}} {
		d := s.Apply(5, storage.EntryNormal, batch.NewLogStart(incarnation, start, time.UnixMilli(1)))
		require.Equal(t, i == 3, d.Verdict == storage.VerdictControl, fmt.Sprint(start))
		require.Equal(t, i == 3, d.start == start)
	}
}

// featureState has two relayed records and a queue that starts at the second.
func featureState() (s *State, relayed, command []byte) {
	s, now := NewState(storage.Incarnation{1}), time.UnixMilli(1000)
	var b batch.Builder
	b.Reset(now)
	b.Append(&record.Record{Value: []byte("a")})
	b.Append(&record.Record{Value: []byte("b")})
	span := copystate.Span{Stream: copystate.Stream{Channel: 3}, First: copystate.Mark{Sequence: 4}, Last: copystate.Mark{Epoch: 1, Sequence: 5}}
	relayed = batch.Of(b.Build(batch.Info{Incarnation: s.incarnation})).WithClause(batch.ClauseRelay, span.Append(nil)).Bytes()
	create := queuestate.Op{Kind: queuestate.Create, Definitions: []queuestate.Definition{{Starts: []ext.Mark{{Offset: 1}}}}}
	command = batch.NewCommand(s.incarnation, ext.Queues, queuestate.Command{Ops: []queuestate.Op{create}}.Encode(), now)
	s.Apply(2, storage.EntryNormal, relayed)
	s.Apply(3, storage.EntryNormal, command)
	return s, relayed, command
}

func TestFeatureStateGolden(t *testing.T) {
	s, relayed, command := featureState()
	for name, got := range map[string][]byte{"relayed-v2": relayed, "command-v1": command, "producers-v4": s.AppendSnapshot(nil)} {
		file := "testdata/" + name + ".golden"
		if *rewrite {
			require.NoError(t, os.WriteFile(file, got, 0o644))
		}
		want, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, want, got, name)
	}
}

func TestFeatureStateIsRestored(t *testing.T) {
	s, relayed, command := featureState()
	s, err := ReadSnapshot(s.AppendSnapshot(nil), s.incarnation)
	require.NoError(t, err)
	require.Equal(t, storage.VerdictRefused, s.Apply(4, storage.EntryNormal, relayed).Verdict)
	s.Apply(5, storage.EntryNormal, batch.NewExpire(s.incarnation, 2, false, time.Time{}))
	require.EqualValues(t, 1, s.timeline.start, "expiry stops at the hold")
	require.True(t, IsEssential(command))
	require.ErrorIs(t, batch.CheckKnown(batch.NewCommand(s.incarnation, ext.MaxID+1, nil, time.Time{})), record.ErrNewerEntry)
}

func FuzzFeatureState(f *testing.F) {
	s, _, _ := featureState()
	for data := s.AppendSnapshot(nil); len(data) > 0; data = data[:len(data)-1] {
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if state, err := ReadSnapshot(data, s.incarnation); err == nil {
			_, err = ReadSnapshot(state.AppendSnapshot(nil), s.incarnation)
			require.NoError(t, err)
		}
	})
}
