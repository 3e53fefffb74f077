//go:build integration

package daemon

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/archive"
)

var (
	operators    = flag.Int("operators", 0, "number of seeds of TestOperator (default 1, 3 in the slow suite and 20 in the long)")
	operatorSeed = flag.Uint64("operators.seed", 1, "the first of them")
)

// TestOperator plays an operator who loses some disks or all, brings old ones back, goes back in time, leaves flags
// in place and copies them to staging, while a client runs, the store fails and clocks are wrong. After each start, the
// cluster has exactly what its flags promise, or it is not ready and says why.
// It may refuse only for a cause that the test has given it.
func TestOperator(t *testing.T) {
	n := *operators
	if n == 0 {
		n = longtest.Sizes(1, 3, 20)
	}
	outcomes := map[string]int{}
	for i := range uint64(n) {
		seed := *operatorSeed + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				o := &operator{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), store: newStore("own"), outcomes: outcomes, nodes: 1}
				if seed%4 == 0 {
					o.nodes = 3
				}
				o.firstDay(seed)
				steps := []func(){
					o.work, o.restart, o.restart, o.outage, o.damage, o.damage, o.clone, o.clone, o.startEmpty, o.tidy,
					o.lose, o.lose, o.lose, o.lose, o.loseSome, o.loseSome, o.bringBack, o.bringBack, o.runAhead,
				}
				for range longtest.Sizes(6, 16, 16) {
					steps[o.IntN(len(steps))]()
				}
				o.lose()
			})
		})
	}
	for _, outcome := range slices.Sorted(maps.Keys(outcomes)) {
		t.Logf("%5d %s", outcomes[outcome], outcome)
	}
}

const (
	toOwn     = "-archive own:// "
	autoFlags = toOwn + "-restore-archive auto"
)

// An operator has a production cluster, which runs between the steps.
type operator struct {
	*testing.T
	*rand.Rand
	store    *bucket.Memory
	nodes    int
	outcomes map[string]int

	production *deployment
	clock      time.Duration // how far its clock is ahead
	flags      string
	words      int
	client     client
	shelf      []oldDisks

	saved   string   // all that production has archived
	moments []moment // that can be restored, oldest first
	ours    []string // the histories that production has written

	// These are the causes for which a start may be refused.
	stale   bool              // flags name a point, and a cluster that they restored has been archived
	reset   bool              // clocks were set, so that a time may have come twice
	rivals  bool              // the store may have several current histories
	damaged map[string][]byte // the objects as they were
}

// A moment is a time by production's clock, and what it had then.
type moment struct {
	time    time.Time
	history string
	text    string
}

func (o *operator) note(outcome string, details ...any) {
	o.Helper()
	o.outcomes[outcome]++
	o.Log(append([]any{outcome}, details...)...)
}

const month = 30 * 24 * time.Hour

func (o *operator) anyClock() time.Duration {
	offsets := []time.Duration{0, 0, 0, -3 * time.Hour, 3 * time.Hour, -month}
	if o.production.topic.Retention.Age == 0 { // nothing tells such a boot from a month of downtime, in which records expire
		offsets = append(offsets, month)
	}
	return offsets[o.IntN(len(offsets))]
}

// setClock sets the clocks of production.
func (o *operator) setClock(offset time.Duration) {
	o.Log("the clocks are at", offset)
	o.production.setClocks(offset)
	o.clock = offset
	o.reset = true
	o.moments = nil // the times of two clocks may overlap
}

// runAhead sets the clocks of the running cluster a month ahead, and then corrects them.
func (o *operator) runAhead() {
	o.note("ran ahead")
	for _, offset := range []time.Duration{month, 0} {
		o.setClock(offset)
		time.Sleep(30 * time.Second)
		o.work()
	}
}

func (o *operator) firstDay(seed uint64) {
	o.flags, o.damaged, o.production = autoFlags, map[string][]byte{}, newDeployment(o.T, "shop", o.nodes, 0)
	o.production.fleet = seed%8 >= 3 && seed%8 < 7 // half of the seeds of each size
	if seed%3 != 0 {
		o.production.topic.Retention.Age = 7 * 24 * time.Hour
	}
	o.Log("fleet:", o.production.fleet, "retention:", o.production.topic.Retention.Age)

	why := o.production.start(o.flags)
	require.NotNil(o, why, "it is ready without a label")
	require.Contains(o, why.Reason, "stele archive init")
	require.NoError(o, archive.Init(o.Context(), o.store, "shop"))
	require.Nil(o, o.production.settle())
	require.Empty(o, o.production.text())
	o.work()
}

// work archives another word.
func (o *operator) work() {
	o.words++
	word := fmt.Sprint("w", o.words)
	want := strings.TrimSpace(o.saved + " " + word)
	o.production.save(word)
	o.awaitClient(word)
	require.Equal(o, want, o.production.text())

	status, err := archive.Describe(o.Context(), o.production.Current())
	require.NoError(o, err)
	o.saved, o.ours = want, append(o.ours, status.History)
	time.Sleep(time.Second)
	if now := time.Now().Add(o.clock); now.Sub(status.Verified).Abs() < time.Minute { // a cluster follows a wrong clock late
		o.moments = append(o.moments, moment{now, status.History, o.saved})
	}
	time.Sleep(time.Second)
}

// unmounted is a store that looks empty. Nothing may write to it.
func (o *operator) unmounted(_ context.Context, r bucket.Request, _ func() error) error {
	switch r.Op {
	case "get":
		return fs.ErrNotExist
	case "create":
		o.Errorf("%s is written below a missing mount", r.Key)
	}
	return nil
}

// restart keeps the disks, so neither the flags nor the store matter.
func (o *operator) restart() {
	o.note("restarted")
	o.production.kill()
	if o.IntN(3) == 0 {
		o.setClock(o.anyClock())
	}
	faults := []bucket.Fault{nil, bucket.Down}
	if o.flags == autoFlags {
		faults = append(faults, o.unmounted)
	}
	o.store.SetFault(faults[o.IntN(len(faults))])
	require.Nil(o, o.production.start(o.flags))
	require.Equal(o, o.saved, o.production.text())
	time.Sleep(20 * time.Second)
	o.store.SetFault(nil)
	o.work()
}

func (o *operator) outage() {
	o.note("had an outage")
	o.store.SetFault(bucket.Down)
	time.AfterFunc(time.Duration(1+o.IntN(45))*time.Second, func() { o.store.SetFault(nil) })
	o.work()
}

// damage removes or corrupts one of production's objects. Nothing can show that a history's last point is gone, so
// that is only corrupted.
func (o *operator) damage() {
	history := o.ours[max(len(o.ours)-1-o.IntN(4), 0)]
	keys, points := append(o.store.Keys(history), o.store.Keys("label")...), o.store.Keys(history+"/points/")
	if len(points) == 0 {
		return
	}
	key := keys[o.IntN(len(keys))]
	removes := o.IntN(2) == 0 && key != points[len(points)-1]
	o.note("damaged an object", key, removes)
	o.store.Change(key, func(b []byte) []byte {
		if o.damaged[key] == nil {
			o.damaged[key] = b
		}
		if removes {
			return nil
		}
		b = bytes.Clone(b)
		b[o.IntN(len(b))] ^= 1 << o.IntN(8)
		return b
	})
	// A history that has lost its origin is ordered by clocks.
	o.rivals = o.rivals || strings.HasSuffix(key, "/origin")
}

func (o *operator) repair() {
	for key, whole := range o.damaged {
		o.store.Change(key, func([]byte) []byte { return whole })
	}
	clear(o.damaged)
}

// clone runs a staging cluster with production's flags for a while, and often with its name.
func (o *operator) clone() {
	name := []string{"shop", "staging"}[o.IntN(2)]
	staging := newDeployment(o.T, name, 1, o.anyClock())
	staging.topic = o.production.topic
	defer staging.kill()
	if why := staging.start(o.flags); why != nil {
		o.note("staging was refused", name, why.Reason)
		if strings.Contains(why.Reason, "was alive") {
			o.note("restarted beside a clone")
			o.production.kill()
			time.Sleep(45 * time.Second)
			o.restart()
			require.NotNil(o, staging.settle("restore_failed"))
		}
		return
	}
	require.False(o, name == "shop" && o.flags == autoFlags, "a clone was restored beside production")
	require.Equal(o, o.saved, staging.text())
	if name == "shop" {
		o.note("staging shared the store")
		staging.save("staging")
		time.Sleep(70 * time.Second)
		require.Contains(o, o.production.problems(), "archive_shared")
		o.rivals = true
		return
	}
	time.Sleep(15 * time.Second)
	if o.damaged["label"] == nil {
		require.Contains(o, staging.problems(), "archive_refused")
	}
	o.note("staging ran under its own name")
}

// startEmpty loses all disks, and forgets the flag at first.
func (o *operator) startEmpty() {
	o.note("started without a restore")
	o.production.kill()
	empty := newDeployment(o.T, "shop", 1, o.anyClock())
	require.NotNil(o, empty.start(toOwn))
	require.Contains(o, empty.settle("restore_failed").Reason, "-restore-archive auto")
	empty.kill()

	// A program that starts the archive by itself is not held back.
	require.Nil(o, empty.start(""))
	archiver, err := archive.Start(o.Context(), empty.Current(), o.store, archive.Config{})
	require.NoError(o, err)
	empty.save("stray")
	time.Sleep(time.Second)
	require.Contains(o, empty.problems(), "archive_ambiguous")
	empty.kill()
	archiver.Close()
	o.rivals = true
	o.lose()
}

// tidy tries to delete every history.
func (o *operator) tidy() {
	o.repair()
	if o.rivals {
		time.Sleep(11 * time.Minute)
	}
	o.work()
	time.Sleep(2 * time.Minute) // a replacement must have stood
	own := o.ours[len(o.ours)-1]
	for deleted := true; deleted; {
		all, err := archive.Histories(o.Context(), o.store)
		require.NoError(o, err)
		deleted = false
		for _, h := range all {
			_, err := archive.DeleteHistory(o.Context(), o.production.Current(), h.Name, archive.DeleteConfig{})
			if err != nil && strings.Contains(err.Error(), "only just been replaced") {
				// Old disks under slow clocks resume before the replacement, which is recent for two minutes on either side.
				time.Sleep(4 * time.Minute)
				_, err = archive.DeleteHistory(o.Context(), o.production.Current(), h.Name, archive.DeleteConfig{})
			}
			if errors.Is(err, archive.ErrHistoryNeeded) {
				continue
			}
			require.NoError(o, err)
			require.NotEqual(o, own, h.Name)
			o.note("deleted a history", h.Name)
			deleted = true
		}
	}
	require.Len(o, o.store.Keys("/points/"), len(o.store.Keys(own+"/points/")), "only its own is left")
	o.rivals, o.moments = false, slices.DeleteFunc(o.moments, func(m moment) bool { return m.history != own })
}

// lose loses all disks, and starts a new cluster.
func (o *operator) lose() {
	o.shelve()
	o.replace()
}

func (o *operator) replace() {
	o.production.kill()
	time.Sleep(time.Second)
	want, goesBack := o.saved, false
	switch o.IntN(7) { // or the flags stay
	case 0:
		o.flags, o.stale = autoFlags, false
	case 1:
		o.flags, o.stale = toOwn+"-restore-archive latest", false
	case 2, 3:
		if len(o.moments) == 0 {
			break
		}
		m := o.moments[o.IntN(len(o.moments))]
		o.flags, o.stale = toOwn+"-restore-archive "+m.time.UTC().Format(time.RFC3339Nano), false
		want, goesBack = m.text, true
	}
	before := o.clock
	if o.IntN(2) == 0 {
		o.clock = o.anyClock()
	}
	refused := !o.restore(want, goesBack, o.clock < before)
	if refused {
		o.recover()
	}
	if o.clock != before {
		o.setClock(o.clock)
	}
	o.work()
	if refused && o.IntN(3) > 0 { // the operator has learned from it
		o.tidy()
		o.flags, o.stale = autoFlags, false
		o.restart()
	}
}

// restore reports whether a new cluster gets ready with the flags. If so, it must have want.
func (o *operator) restore(want string, goesBack, behind bool) bool {
	o.Log("lost all disks; starting with", o.flags, "and a clock at", o.clock)
	o.production = o.production.withEmptyDisks(o.clock)
	var why *Unready
	if fault := []bucket.Fault{nil, nil, bucket.Down, o.unmounted}[o.IntN(4)]; fault == nil {
		why = o.production.start(o.flags)
	} else {
		o.store.SetFault(fault)
		require.NotNil(o, o.production.start(o.flags), "it is ready without its store")
		o.note("waited for the store")
		o.store.SetFault(nil)
		time.Sleep(2*longestPause + 25*time.Second) // the last refusal stands while it watches for signs of life
		why = o.production.settle("restore_failed")
	}
	if why != nil && goesBack && discardAdvice.MatchString(why.Reason) {
		o.note("confirmed a rollback")
		why = o.redeploy(o.flags + " " + discardAdvice.FindString(why.Reason))
	}
	if why == nil {
		require.Equal(o, want, o.production.text())
		o.note("restored")
		o.saved = want
		o.stale = o.stale || goesBack
		return true
	}
	require.Equal(o, "restore_failed", why.Code, why.Reason)
	time.Sleep(6 * time.Second)
	require.Contains(o, o.production.problems(), "restore_failed")
	says := func(text string) bool { return strings.Contains(why.Reason, text) }
	switch {
	case (o.stale || goesBack && behind) && says("in the future"):
		o.note("refused a time in the future")
	case o.stale && (says("would roll back") || says("no such point")):
		o.note("refused flags that were left in place")
	case o.reset && (goesBack || o.stale) && says("clocks were set back"):
		o.note("refused a time that came twice")
	case o.rivals && says("several histories"):
		o.note("refused to choose a history")
	case len(o.damaged) > 0:
		o.note("refused because of damage", why.Reason)
	default:
		o.Fatal("refused without a cause:", why.Reason)
	}
	return false
}

func (o *operator) redeploy(flags string) *Unready {
	o.flags, o.production = flags, o.production.withEmptyDisks(o.clock)
	return o.production.start(flags)
}

// recover repairs the store, names production's history, and follows the advice. That must lose nothing.
func (o *operator) recover() {
	o.repair()
	why := o.redeploy(toOwn + "-restore-archive " + o.ours[len(o.ours)-1] + "@latest")
	if why != nil && o.rivals && discardAdvice.MatchString(why.Reason) {
		why = o.redeploy(o.flags + " " + discardAdvice.FindString(why.Reason))
	}
	require.Nil(o, why)
	require.Equal(o, o.saved, o.production.text())
	o.stale = true
}
