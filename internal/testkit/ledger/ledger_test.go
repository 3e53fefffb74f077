package ledger

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
)

func at(offset int64) Place { return Place{0, offset} }

// TestLedgerFindsWhatMustNotBe, each violation by itself.
func TestLedgerFindsWhatMustNotBe(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(l *Ledger)
		want string // "": nothing is wrong
	}{
		{"read after its answer", func(l *Ledger) { l.Acknowledge(1, 0, at(0)); l.Read(0, at(0), "a") }, ""},
		{"read before its answer", func(l *Ledger) { l.Read(0, at(0), "a"); l.Acknowledge(1, 0, at(0)) }, ""},
		{"read again through another node", func(l *Ledger) { l.Read(0, at(0), "a"); l.Read(0, at(0), "b") }, ""},
		{"unknown and read", func(l *Ledger) { l.Unknown(1); l.Read(0, at(0), "a") }, ""},
		{"unknown and lost", func(l *Ledger) { l.Unknown(1) }, ""},
		{"in order though one is missing", func(l *Ledger) { l.Acknowledge(1, 0, at(0)); l.Unknown(1); l.Acknowledge(1, 2, at(1)) }, ""},
		{"writers between each other", func(l *Ledger) { l.Acknowledge(1, 0, at(1)); l.Acknowledge(2, 1, at(0)) }, ""},

		{"twice", func(l *Ledger) { l.Read(0, at(0), "a"); l.Read(0, at(1), "a") }, "record 0 was read twice"},
		{"twice in two partitions", func(l *Ledger) { l.Read(0, at(0), "a"); l.Read(0, Place{1, 0}, "a") }, "record 0 was read twice"},
		{"another record in its place", func(l *Ledger) { l.Acknowledge(1, 0, at(0)); l.Read(1, at(0), "a") }, "where record 0 was acknowledged"},
		{"answered late, another is there", func(l *Ledger) { l.Read(1, at(0), "a"); l.Acknowledge(1, 0, at(0)) }, "where readers saw record 1"},
		{"answered late, it is elsewhere", func(l *Ledger) { l.Read(0, at(0), "a"); l.Acknowledge(1, 0, at(1)) }, "acknowledged at {0 1}, read at {0 0}"},
		{"one place for two", func(l *Ledger) { l.Acknowledge(1, 0, at(0)); l.Acknowledge(2, 1, at(0)) }, "both acknowledged"},
		{"rejected, then read", func(l *Ledger) { l.Reject(0); l.Read(0, at(0), "a") }, "nothing happened"},
		{"read, then rejected", func(l *Ledger) { l.Read(0, at(0), "a"); l.Reject(0) }, "nothing happened"},
		{"nodes that differ", func(l *Ledger) { l.Read(0, at(0), "a"); l.Read(1, at(0), "b") }, "another reader saw record 0"},
		{"a gap", func(l *Ledger) { l.Read(0, at(0), "a"); l.Read(1, at(2), "a") }, "the one before was at 0"},
		{"out of order", func(l *Ledger) { l.Acknowledge(1, 0, at(1)); l.Acknowledge(1, 1, at(0)) }, "its earlier record 0 at 1"},
		{"from nowhere", func(l *Ledger) { l.Read(9, at(0), "a") }, "nobody sent it"},
		{"no such partition", func(l *Ledger) { l.Acknowledge(1, 0, Place{7, 0}) }, "partition 7"},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := New(2)
			l.Issue(3)
			c.do(l)
			if c.want == "" {
				require.NoError(t, l.Err())
				return
			}
			require.ErrorContains(t, l.Err(), c.want)
		})
	}
}

// TestLedgerFindsWhatIsLost: what was acknowledged and nobody read.
func TestLedgerFindsWhatIsLost(t *testing.T) {
	l := New(2)
	l.Issue(3)
	l.Acknowledge(1, 0, at(0))
	l.Acknowledge(1, 1, at(1))
	l.Unknown(1)
	l.Read(0, at(0), "a")
	require.EqualError(t, l.Unread(l.AcknowledgedEnds()), "partition 0: 1 of 2 records were read")
	l.Read(1, at(1), "a")
	require.NoError(t, l.Unread(l.AcknowledgedEnds()))
}

// TestPausesAreFound: those between two records, and one that goes on, each of its
// partition; what was before the mark counts no more.
func TestPausesAreFound(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		l := New(2)
		l.Issue(9)
		l.Acknowledge(1, 0, Place{0, 0})
		time.Sleep(time.Minute)
		l.Acknowledge(1, 1, Place{0, 1})
		l.MarkPauses()
		time.Sleep(3 * time.Second)
		l.Acknowledge(1, 2, Place{0, 2})
		l.Acknowledge(1, 3, Place{1, 0})
		time.Sleep(5 * time.Second)
		l.Acknowledge(1, 4, Place{1, 1})
		require.Equal(t, []time.Duration{5 * time.Second, 5 * time.Second}, l.LongestPauses())
		time.Sleep(time.Second)
		require.Equal(t, []time.Duration{6 * time.Second, 5 * time.Second}, l.LongestPauses())
	})
}
