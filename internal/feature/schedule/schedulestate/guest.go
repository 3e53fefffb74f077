package schedulestate

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A Guest is a scheduler in the database and the log of another store, its host. The host passes on the calls
// of stores.Store, except that it calls Flush before it commits the database, and Publish afterwards.
type Guest struct {
	*store

	// open is the step of the last commands, if they have only added to the outbox. They share it, so that the
	// rows of their streams are written once. The database ends up the same.
	open *step
}

// NewGuest returns the scheduler in db. wrap makes a command of the scheduler one of the host.
func NewGuest(db *pebblestore.DB, env stores.Env, steady clustertime.Steady, wrap func([]byte) []byte) *Guest {
	return &Guest{store: newStore(db, env, steady, wrap)}
}

// Used reports whether a guest has ever applied a command to a database. If not, it need not run.
func Used(r *pebblestore.Reader) bool { return r.Get([]byte{tableHeader}) != nil }

// A Command is a decoded command of a guest. The host decodes it before it applies its own part, so that a
// malformed command has no effect at all.
type Command struct{ command }

// Decode decodes a command, which then shares b.
func Decode(b []byte) (Command, error) {
	c, err := decodeCommand(b)
	return Command{c}, err
}

// Apply executes a command. It returns the scheduler's result, and for a commit the partitions of the records that are due.
func (g *Guest) Apply(e rsm.Entry, c Command) (ok bool, targets []ext.Partition, _ error) {
	type applied struct {
		ok      bool
		targets []ext.Partition
	}

	result, err := pebblestore.Update(g.DB, func(b *pebblestore.Batch) (a applied, _ error) {
		shares := c.onlyProduces()
		if !shares {
			if err := g.closeStep(); err != nil {
				return a, err
			}
		}
		if g.open == nil {
			g.open = g.newStep(b)
		}

		g.open.entry = e
		a.ok, a.targets = g.open.apply(c.command)
		if shares {
			return a, g.open.err
		}
		return a, g.closeStep()
	})
	return result.ok, result.targets, err
}

func (g *Guest) closeStep() error {
	open := g.open
	if open == nil {
		return nil
	}

	g.open = nil
	open.finish()
	return open.err
}

// Flush writes what Apply has held back to the database's batch.
func (g *Guest) Flush() error {
	if g.open == nil {
		return nil
	}
	_, err := pebblestore.Update(g.DB, func(*pebblestore.Batch) (struct{}, error) { return struct{}{}, g.closeStep() })
	return err
}

// Publish starts the work that the committed commands have caused.
func (g *Guest) Publish() { g.publish() }

// A Backlog describes the undelivered records for one partition.
type Backlog struct {
	// First is the revision of the command that made the first of them due, or 0 if there are none.
	First uint64
	// Stalled means that this replica has tried to deliver them for stallTime.
	Stalled bool
}

// Reaches reports whether the backlog has a record that was due at a revision.
func (b Backlog) Reaches(revision uint64) bool { return b.First != 0 && b.First <= revision }

// AwaitDelivery returns the backlog of a partition once that does not reach a revision, or at the deadline. A
// lenient call also returns if the backlog is stalled. The host must have committed that revision.
func (g *Guest) AwaitDelivery(ctx context.Context, to ext.Partition, revision uint64, deadline time.Time, lenient bool) (Backlog, error) {
	timer := time.NewTimer(time.Until(deadline))
	defer timer.Stop()
	changed, stop := g.progress.watch(to)
	defer stop()

	for late := false; ; {
		backlog, err := g.Backlog(to)
		if err != nil || late || !backlog.Reaches(revision) || (lenient && backlog.Stalled) {
			return backlog, err
		}

		select {
		case <-changed:
		case <-timer.C:
			late = true
		case <-ctx.Done():
			return backlog, ctx.Err()
		}
	}
}

// Backlog returns the backlog of a partition.
func (g *Guest) Backlog(to ext.Partition) (Backlog, error) {
	l := g.progress.laneOf(to)
	return view(g.DB, func(t *tables) (b Backlog) {
		t.unsent(to, l.sent, func(m copystate.Mark, _ []byte) bool {
			b = Backlog{revisionOf(m), l.stalled()}
			return false
		})
		return b
	})
}

// Behind returns the partitions whose outbox has a record that was due at a revision. If there are topics, it
// looks only at those.
func (g *Guest) Behind(revision uint64, topics []storage.Incarnation) (behind []ext.Partition, _ error) {
	floors, err := view(g.DB, (*tables).floors)
	for to, floor := range floors {
		if revisionOf(floor) <= revision && (len(topics) == 0 || slices.Contains(topics, to.Incarnation)) {
			behind = append(behind, to)
		}
	}
	return behind, err
}

// revisionOf returns the revision of the command that gave a record its mark.
func revisionOf(m copystate.Mark) uint64 { return stores.Revision(m.Epoch, FiredAt(m)) }

// A Log carries the calls of package topic/schedule to a scheduler, in its own store or in that of a host.
type Log interface {
	Topic() string
	MayBeFull() bool
	Offer(ctx context.Context, command []byte) ([]byte, error)
	Query(ctx context.Context, read stores.Read) ([]byte, error)
}

// An Address is what package topic/schedule needs to make a handle on a scheduler.
type Address struct {
	Topics *topic.Manager
	Log    Log
}
