package clustertime

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// A world checks a cluster's line against the rule in the package comment. It knows the true time.
type world struct {
	*testing.T
	*rand.Rand
	story []string

	now     instant
	wrong   time.Duration // the error of the majority's clocks
	trusted bool          // clocks that are right are known to be

	line  line
	ahead time.Duration // how far a store is ahead of the steady time

	// The last start with clocks that were behind.
	saved      instant
	difference time.Duration

	records map[instant]time.Time // append times, by the store's time
}

func (w *world) pick(from ...time.Duration) time.Duration { return from[w.IntN(len(from))] }
func (w *world) clocks() instant                          { return w.now + w.wrong }
func (w *world) elapsed() instant                         { return w.line.steady.earliest + w.ahead }
func (w *world) reading() Reading                         { return Reading{w.line, w.clocks()} }

// vote reads three clocks, of which one may show anything.
func (w *world) vote() vote {
	v := voteOf(w.clocks(), 3, 0, 0, w.pick(0, -400*day, time.Hour))
	v.measures = true
	v.synchronized = w.trusted && w.wrong == 0
	if v.synchronized {
		w.saved = 0
	}
	return v
}

func (w *world) stored(l line) *line {
	decoded, err := decodeLine(l.append(nil))
	require.NoError(w, err)
	return decoded
}

// run writes a record and lets time pass. Then it sets the clocks.
func (w *world) run(d, wrong time.Duration) {
	w.story = append(w.story, fmt.Sprint("run ", d, " then off by ", wrong, ";"))
	before := w.elapsed()
	w.records[before] = w.reading().Stamp()
	for _, part := range []time.Duration{min(d, Probation), d - min(d, Probation)} {
		w.now += part
		w.line.steady = w.line.steady.add(part)
		w.line = advance(&w.line, nil, w.vote(), true)
	}
	w.wrong = wrong
	w.line = advance(&w.line, nil, w.vote(), true)

	require.Equal(w, d, w.elapsed()-before, "setting the clocks changes no duration: %v", w.story)
	for at, stamp := range w.records {
		if stamp.UnixMilli() < w.reading().Cutoff(w.elapsed()-at+time.Second) {
			w.Fatalf("a record looks older than its %v: %v", w.elapsed()-at, w.story)
		}
	}
}

// outage ends with a restart or a restore, between which the rule makes no difference.
func (w *world) outage(d, wrong time.Duration) {
	restores := w.IntN(2) == 0
	w.story = append(w.story, fmt.Sprint("down ", d, " then off by ", wrong, " restored ", restores, ";"))
	before := w.elapsed()
	last := w.clocks()
	w.now += d
	w.wrong = wrong

	// The saved time runs on until the first vote after Probation, so for that long the clocks may not have passed it.
	if w.saved <= last && last < w.saved+2*Probation {
		w.saved = w.line.floor
	}

	want := w.clocks() - last
	longAndCaughtUp := want > 7*day && w.clocks() >= w.saved-day
	switch mayBeSetForward := last < w.saved && (want >= w.difference || longAndCaughtUp); {
	case want < 0:
		w.saved = last
		w.difference = -want
		want = 0
	case mayBeSetForward && w.difference > 7*day:
		want = 0
	case mayBeSetForward:
		want -= w.difference
	}

	if restores {
		w.restore()
	} else {
		w.line = advance(nil, w.stored(w.line), w.vote(), true)
	}
	require.Equal(w, want, w.elapsed()-before, "the downtime: %v", w.story)
}

func (w *world) restore() {
	taken := w.line.wall().earliest
	lag := taken - w.elapsed()
	past := w.stored(w.line.past())

	v := w.vote()
	w.line = advance(nil, nil, v, true)
	added, skipped := w.line.inherit(*past, taken)
	w.ahead = w.line.lag - (lag + skipped)
	v.past = w.stored(added)
	w.line = advance(&w.line, nil, v, true)
}

// live gives the clocks an error, while the cluster runs or is down, and keeps it for a few outages.
func (w *world) live(wrong time.Duration) {
	for range 1 + w.IntN(4) {
		if w.IntN(3) > 0 {
			long := w.pick(3*day, 8*day)
			if w.line.hold != 0 {
				long = 3 * day // the model has no holds, in which over a week is taken for a new fixed date; see keptTime
			}
			w.outage(w.pick(3*time.Minute, 2*time.Hour, 14*time.Hour, long), wrong)
		}
		w.run(w.pick(70*time.Second, 20*time.Minute, 5*time.Hour), wrong)
	}
}

func TestTheRuleHoldsThroughStepsRestartsAndRestores(t *testing.T) {
	for seed := range uint64(longtest.Pick(300, 3000)) {
		w := &world{
			T:       t,
			Rand:    rand.New(rand.NewPCG(seed, 0)),
			story:   []string{fmt.Sprint("seed ", seed)},
			now:     today,
			trusted: seed%3 == 0,
			records: map[instant]time.Time{},
		}
		w.line = advance(nil, nil, w.vote(), true)

		for range 6 {
			w.live(w.pick(time.Hour, 8*time.Hour, 2*day, 30*day) * w.pick(1, -1))
			w.live(0)

			w.run(40*day, 0)
			require.Equal(t, (w.now - day).Milliseconds(), w.reading().Cutoff(day), "no error lasts: %v", w.story)
		}
	}
}
