package compact

import (
	"context"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// A meter is a partition that counts the records that passes read and copy.
type meter struct {
	state         State
	index         storage.Index
	end           storage.Offset
	records, kept []Record
	read, copied  int
}

func (m *meter) write(keys int) {
	for key := range uint32(keys) {
		m.records = append(m.records, Record{Offset: m.end, Key: binary.BigEndian.AppendUint32(nil, key)})
		m.end++
	}
}

func (m *meter) Facts() (Facts, error) {
	return Facts{State: m.state, End: m.end, Hold: ext.NoHold, Wanted: m.end}, nil
}

func (m *meter) Scan(_ context.Context, r Range, visit func(Record) bool) error {
	for _, record := range m.records {
		if record.Offset >= r.From && record.Offset < r.To {
			m.read++
			if !visit(record) {
				break
			}
		}
	}
	return nil
}

func (m *meter) Filter(ctx context.Context, r Range, _ Origin, keep func(Record) bool, emit func([]byte, storage.Offset) error) error {
	_ = m.Scan(ctx, r, func(record Record) bool {
		if keep(record) {
			m.kept = append(m.kept, record)
		}
		return true
	})
	m.copied += len(m.kept)
	return emit([]byte{0}, r.To)
}

func (m *meter) Propose(_ context.Context, c Command) error {
	m.index++
	_, err := m.state.Apply(ext.Entry{Term: 1, Index: m.index, Next: m.end}, c.Encode())
	return err
}

func (m *meter) compact(t *testing.T, l Limits) {
	for m.read, m.copied = 0, 0; m.state.Current.Clean < m.end; {
		f, _ := m.Facts()
		more, err := l.advance(t.Context(), m, &f)
		require.NoError(t, err)
		if !more {
			require.NoError(t, m.Propose(t.Context(), Command{Op: OpFinish, Revision: f.Pending.Begin, To: f.Pending.Cut, Term: 1}))
			m.records, m.kept = m.kept, nil
		}
	}
}

// The sizes are a hundredth of 100,000 and a million keys with the smallest memory budget.
func TestSurvivorsAreCopiedOnce(t *testing.T) {
	limits := LimitsFor(16 << 20 / 100)
	for _, keys := range []int{1000, 10_000} {
		m := new(meter)
		for range 2 { // the second time, there are clean records too
			for range 3 {
				m.write(keys)
			}
			stored := len(m.records)
			m.compact(t, limits)
			t.Logf("%d keys in %d records: read %d, copied %d", keys, stored, m.read, m.copied)
			require.Equal(t, keys, m.copied)
			require.Equal(t, m.end-storage.Offset(keys), m.records[0].Offset)
			require.Less(t, m.read, 8*stored)
		}
	}
}

func TestPassesBeyondTheBoundsOfASieve(t *testing.T) {
	m, limits := new(meter), Limits{Keys: 1, KeepBytes: 1}
	for _, keys := range []int{100, 200, 300, 10} {
		m.write(keys)
		m.compact(t, limits)
		if keys > 10 {
			require.Len(t, m.records, keys)
		}
	}
	require.Len(t, m.records, 300)
	require.EqualValues(t, 10, binary.BigEndian.Uint32(m.records[0].Key))
}

func (m *meter) Expire(context.Context, storage.Offset) error { return errors.ErrUnsupported }
