//go:build integration

package daemon

import (
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// oldDisks are those of a former production, and what they hold.
type oldDisks struct {
	*deployment
	saved string
}

// shelve stops production, and keeps its disks for a later boot.
func (o *operator) shelve() {
	o.production.kill()
	o.shelf = append(o.shelf, oldDisks{o.production, o.saved})
}

// loseSome loses a minority of the disks, which needs no store, or a majority, which ends in a restore.
func (o *operator) loseSome() {
	d := o.production
	if d.sim.Size() < 3 {
		return
	}

	if o.IntN(2) == 0 {
		o.note("lost two disks of three")
		d.loseAllBut(o.IntN(3), o.flags)
		o.replace()
		return
	}

	o.note("lost one disk of three")
	d.kill()
	d.sim.Wipe(o.IntN(3))
	require.Nil(o, d.start(o.flags))
	require.Equal(o, o.saved, d.text())
	require.True(o, virtual.Until(15*time.Minute, time.Second, func() bool { return len(d.Current().Members()) == 3 }))
	o.work()
}

// bringBack boots on the disks of a former production, and then takes one of the ways on.
func (o *operator) bringBack() {
	if len(o.shelf) == 0 {
		o.lose()
	}
	o.repair() // a history that has lost its origin is ordered by clocks
	o.production.kill()

	i := o.IntN(len(o.shelf))
	old := o.shelf[i]
	clock := o.anyClock()
	o.note("brought old disks back", old.saved, clock)
	old.setClocks(clock)
	o.client.mayEnd = true

	points := o.store.Keys("/points/")
	if o.IntN(3) == 0 {
		o.bootWithoutStore(old)
	}
	why := old.start(autoFlags)
	old.requireReplaced(why)
	require.Equal(o, points, o.store.Keys("/points/"))

	switch way := o.IntN(3); {
	case way == 0 && !o.rivals: // the command gives up only one history
		o.note("reinstated old disks")
		o.shelf = slices.Delete(o.shelf, i, i+1)
		o.shelve()
		old.reinstate(why)
		require.Equal(o, old.saved, old.text())

		o.production = old.deployment
		o.saved = old.saved
		o.flags, o.stale = autoFlags, false
		o.setClock(clock)
		o.work()
	case way == 1:
		old.kill()
		o.lose()
	default:
		old.kill()
		o.restart()
	}
}

// bootWithoutStore starts old disks while nothing can tell them that they were replaced. They must say so later.
func (o *operator) bootWithoutStore(old oldDisks) {
	defer old.kill()
	o.store.SetFault([]bucket.Fault{bucket.Down, o.unmounted}[o.IntN(2)])
	why := old.start(autoFlags)
	o.store.SetFault(nil)
	if why != nil {
		o.note("old disks remembered their replacement")
		old.requireReplaced(why)
		return
	}

	o.note("old disks served without the store")
	listed := func() bool { return slices.Contains(old.problems(), "archive_replaced") }
	require.True(o, virtual.Until(time.Minute, 2*time.Second, listed), old.problems())
	require.Nil(o, old.settle(), "a cluster that serves stays ready")
}
