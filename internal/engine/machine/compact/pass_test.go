package compact

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/storage"
)

const modelAge = 10 // ms

// A model is a partition of at most 256 records. A batch is one byte, its offset.
type model struct {
	t       *testing.T
	rand    *rand.Rand
	faults  bool
	now     int64
	index   storage.Index
	written []Record
	stamps  []int64
	state   State
	kept    map[storage.Index][]byte
	sent    [][]byte     // any of them may arrive again
	history []Generation // a lagging replica serves an earlier one
}

func (m *model) end() storage.Offset { return storage.Offset(len(m.written)) }

func (m *model) Facts() (Facts, error) {
	return Facts{State: m.state, End: m.end(), Hold: ext.NoHold, Wanted: m.end(), Now: m.now, Policy: Policy{TombstoneAge: modelAge * time.Millisecond}}, nil
}

func (m *model) records(r Range) (out []Record) {
	for at := r.From; at < r.To; at++ {
		if at >= r.In.Cut || slices.Contains(m.kept[r.In.Find(at)], byte(at)) {
			out = append(out, m.written[at])
		}
	}
	return out
}

func (m *model) Scan(_ context.Context, r Range, visit func(Record) bool) error {
	slices.Values(m.records(r))(visit)
	return nil
}

func (m *model) Filter(_ context.Context, r Range, _ Origin, keep func(Record) bool, emit func([]byte, storage.Offset) error) error {
	for _, record := range m.records(r) {
		if keep(record) {
			if err := emit([]byte{byte(record.Offset)}, record.Offset+1); err != nil {
				return err
			}
		}
	}
	return nil
}

func (m *model) Propose(_ context.Context, c Command) error {
	m.sent = append(m.sent, c.Encode())
	if m.faults && m.rand.IntN(4) == 0 {
		_ = m.apply(m.sent[max(len(m.sent)-1-m.rand.IntN(6), 0)])
	}
	if m.faults && m.rand.IntN(6) == 0 {
		return errors.New("leadership lost")
	}
	return m.apply(c.Encode())
}

func (m *model) apply(data []byte) error {
	m.index++
	c, _ := DecodeCommand(data)
	m.kept[m.index] = c.Batches
	start, refusal := m.state.Apply(ext.Entry{Term: 1, Index: m.index, Next: m.end(), Stamp: m.now}, data)
	restored, err := Decode(m.state.Append(nil))
	require.NoError(m.t, err)
	m.state = *restored.(*State)
	if start != nil {
		m.history = append(m.history, m.state.Current)
		m.check()
	}
	return refusal
}

// fold returns the offset of each live key.
func fold(records []Record) map[string]storage.Offset {
	live := map[string]storage.Offset{}
	for _, r := range records {
		live[string(r.Key)] = r.Offset
		if r.Tombstone {
			delete(live, string(r.Key))
		}
	}
	return live
}

func (m *model) check() {
	served := m.records(Range{&m.state.Current, 0, m.end()})
	require.Equal(m.t, fold(m.written), fold(served))
	last := map[string]storage.Offset{}
	for _, r := range served {
		_, repeated := last[string(r.Key)]
		require.False(m.t, repeated && r.Offset < m.state.Current.Clean, "key repeats below the clean point")
		last[string(r.Key)] = r.Offset
	}
	for _, r := range m.written {
		if r.Tombstone && m.now-m.stamps[r.Offset] <= modelAge {
			require.GreaterOrEqual(m.t, last[string(r.Key)], r.Offset, "tombstone removed early")
		}
	}
}

// step acts as a leader with random limits, and reports whether it had work.
func (m *model) step() bool {
	f, _ := m.Facts()
	more, _ := Limits{Keys: 1 + m.rand.IntN(8), KeepBytes: 1 + m.rand.IntN(5)}.advance(m.t.Context(), m, &f)
	if p := f.Pending; p.Begin != 0 && (!more || m.faults) { // with faults, also too early
		_ = m.Propose(m.t.Context(), Command{Op: OpFinish, Revision: p.Begin, To: p.Cut, Term: 1})
		return true
	}
	return more
}

type modelReader struct {
	next  storage.Offset
	guard ext.Guard
	seen  []Record
}

// read reads one record. It starts over and returns false after a missed delete.
func (r *modelReader) read(m *model, g Generation) bool {
	rest := m.records(Range{&g, r.next, m.end()})
	if len(rest) == 0 {
		require.Equal(m.t, m.end(), r.next)
		require.Equal(m.t, fold(m.written), fold(r.seen))
		*r = modelReader{}
		return true
	}
	if r.next >= g.Cut {
		g.Origin = Origin{}
	}
	if !r.guard.Admit(r.next, g.Origin.Clean, g.Origin.Horizon) {
		*r = modelReader{}
		return false
	}
	r.seen, r.next = append(r.seen, rest[0]), rest[0].Offset+1
	return true
}

// Property: K1, K3
func TestPassesUnderFaults(t *testing.T) {
	missed := 0
	for seed := range uint64(longtest.Pick(40, 2000)) {
		m := &model{t: t, rand: rand.New(rand.NewPCG(seed, 0)), faults: true, index: 1, kept: map[storage.Index][]byte{}, history: []Generation{{}}}
		var reader modelReader
		for m.end() < 100 {
			m.now++
			switch m.rand.IntN(8) {
			case 0, 1:
				m.written = append(m.written, Record{m.end(), []byte{byte(m.rand.IntN(12))}, m.rand.IntN(3) == 0})
				m.stamps = append(m.stamps, m.now)
			case 2:
				for range m.rand.IntN(8) {
					if !reader.read(m, m.history[max(len(m.history)-1-m.rand.IntN(3), 0)]) {
						missed++
					}
				}
			default:
				m.step()
			}
		}
		m.faults = false
		for range 2 {
			for m.now += 2 * modelAge; m.step(); {
			}
		}
		for _, r := range m.records(Range{&m.state.Current, 0, m.end() - 1}) {
			at, live := fold(m.written)[string(r.Key)]
			require.True(t, live && at == r.Offset, "seed %d: offset %d was not removed", seed, r.Offset)
		}
		for reader = (modelReader{}); reader.next < m.end(); {
			require.True(t, reader.read(m, m.state.Current), "seed %d: a new reader failed", seed)
		}
	}
	require.NotZero(t, missed)
}

func TestDue(t *testing.T) {
	const day = 24 * 3600 * 1000
	for name, c := range map[string]struct {
		change func(*Facts)
		due    bool
	}{
		"few new bytes":  {func(*Facts) {}, false},
		"doubled":        {func(f *Facts) { f.LogBytes = 20 << 20 }, true},
		"doubled, held":  {func(f *Facts) { f.LogBytes, f.Hold = 20<<20, 101 }, false},
		"wanted":         {func(f *Facts) { f.Wanted = 101 }, true},
		"wanted, held":   {func(f *Facts) { f.Wanted, f.Hold = 101, 100 }, false},
		"old":            {func(f *Facts) { f.Now = 2 * day }, true},
		"clock set back": {func(f *Facts) { f.Finished = 2 * day }, true},
		"old, clean":     {func(f *Facts) { f.Now, f.End = 2*day, 100 }, false},
		"old tombstones": {func(f *Facts) { f.Now, f.End, f.Cohorts = 2*day, 100, []Cohort{{End: 50}} }, true},
	} {
		f := Facts{End: 200, Hold: ext.NoHold, LogBytes: 19 << 20, Policy: Policy{TombstoneAge: 24 * time.Hour}}
		f.Current.Clean, f.Current.CleanBytes = 100, 10<<20
		c.change(&f)
		require.Equal(t, c.due, f.due(), name)
	}
}

func TestCohortsStayEvenlySpaced(t *testing.T) {
	const passes = 10_000
	var cohorts []Cohort
	for i := range int64(passes) {
		cohorts = thin(append(cohorts, Cohort{storage.Offset(i + 1), i}))
	}
	require.Len(t, cohorts, maxCohorts)
	for i, c := range cohorts[1:] {
		require.Less(t, c.Stamp-cohorts[i].Stamp, int64(passes/25))
	}
}

func (m *model) Expire(context.Context, storage.Offset) error { return errors.ErrUnsupported }
