package topic

import (
	"flag"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/lease"
	"github.com/stelelog/stele/topic/internal/relay"
)

// featureState has two relayed records and a queue that starts at the second.
func featureState() (s *partitionState, relayed, command []byte) {
	s, now := newPartitionState(storage.Incarnation{1}), time.UnixMilli(1000)
	var b BatchBuilder
	b.Reset(now)
	b.Append(&Record{Value: []byte("a")})
	b.Append(&Record{Value: []byte("b")})
	span := relay.Span{Stream: relay.Stream{Channel: 3}, First: relay.Mark{Sequence: 4}, Last: relay.Mark{Epoch: 1, Sequence: 5}}
	relayed = Batch{b.Build(BatchInfo{Incarnation: s.incarnation})}.withClause(clauseRelay, span.Append(nil)).data
	create := lease.Op{Kind: lease.Create, Definitions: []lease.Definition{{Starts: []ext.Mark{{Offset: 1}}}}}
	command = newCommand(s.incarnation, ext.Queues, lease.Command{Ops: []lease.Op{create}}.Encode(), now)
	s.apply(2, storage.EntryNormal, relayed)
	s.apply(3, storage.EntryNormal, command)
	return s, relayed, command
}

func TestFeatureStateGolden(t *testing.T) {
	s, relayed, command := featureState()
	for name, got := range map[string][]byte{"relayed-v2": relayed, "command-v1": command, "producers-v4": s.appendSnapshot(nil)} {
		file := "testdata/" + name + ".golden"
		if flag.Lookup("rewrite").Value.String() == "true" {
			require.NoError(t, os.WriteFile(file, got, 0o644))
		}
		want, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, want, got, name)
	}
}

func TestFeatureStateIsRestored(t *testing.T) {
	s, relayed, command := featureState()
	s, err := readSnapshot(s.appendSnapshot(nil), s.incarnation)
	require.NoError(t, err)
	require.Equal(t, storage.VerdictRefused, s.apply(4, storage.EntryNormal, relayed).verdict)
	s.apply(5, storage.EntryNormal, newExpire(s.incarnation, 2, false, time.Time{}))
	require.EqualValues(t, 1, s.timeline.start, "expiry stops at the hold")
	require.True(t, isEssential(command))
	require.ErrorIs(t, newerEntry(newCommand(s.incarnation, ext.MaxID+1, nil, time.Time{})), ErrNewerEntry)
}

func FuzzFeatureState(f *testing.F) {
	s, _, _ := featureState()
	for data := s.appendSnapshot(nil); len(data) > 0; data = data[:len(data)-1] {
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if state, err := readSnapshot(data, s.incarnation); err == nil {
			_, err = readSnapshot(state.appendSnapshot(nil), s.incarnation)
			require.NoError(t, err)
		}
	})
}
