package mirrorstate

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestTheWordsOfReasonsAreStable(t *testing.T) {
	var words []string
	for r := range Circle + 2 {
		words = append(words, r.Word())
	}
	require.Equal(t, []string{"", "stalled", "refused", "record_refused", "diverged", "missed_delete", "lost_keys", "circle", "refused"}, words)
}

func TestAStreamThatWentSilentLongBeforeItsRelativeIsReplaced(t *testing.T) {
	fresh := shop
	fresh.Source.Incarnation = storage.Incarnation{2}
	sourceAfter := func(d time.Duration) Source {
		reports := map[ID]Report{
			shop.ID():  stuck.Report,
			fresh.ID(): {Contact: stuck.Contact + d.Milliseconds(), Lag: math.MaxInt64 - 1},
		}
		return sourcesOf([]Stream{shop, fresh}, reports)[0]
	}

	both := sourceAfter(goneAfter)
	require.Equal(t, Diverged, both.Reason)
	require.EqualValues(t, int64(math.MaxInt64), both.Lag)

	one := sourceAfter(goneAfter + time.Second)
	require.Equal(t, Running, one.Reason)
	require.True(t, one.LagKnown)
	require.Equal(t, 2*shop.Mark.Lost, one.Lost)
}

func TestTheWorstSourcesComeFirst(t *testing.T) {
	now := time.Now()
	ago := func(d time.Duration) int64 { return now.Add(-d).UnixMilli() }
	want := []Source{
		{Contact: ago(0), Reason: Diverged},
		{Contact: ago(0), Reason: Stalled},
		{Contact: ago(48 * time.Hour)},
		{Contact: ago(time.Hour), Lag: 9},
		{Contact: ago(0), Lag: 10},
		{Contact: ago(10 * time.Minute)},
	}

	got := []Source{want[5], want[3], want[1], want[4], want[2], want[0]}
	SortWorstFirst(got, now)
	require.Equal(t, want, got)
}

// BenchmarkSources measures the work on both sides of a list of 2,000 sources.
func BenchmarkSources(b *testing.B) {
	s := New()
	for i := range 2000 {
		stream := Stream{Name: fmt.Sprint("shop-", i)}
		s.streams[stream.ID()] = stream
		s.reports[stream.ID()] = stuck.Report
	}

	for b.Loop() {
		read, err := Read(s.Append(nil))
		require.NoError(b, err)
		require.Len(b, Fleet{partitions: []*State{read}}.Sources(), 2000)
	}
}
