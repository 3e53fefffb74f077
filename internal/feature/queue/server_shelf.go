package queue

import (
	"context"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/feature/queue/postponed"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/storage"
)

// A shelfView is a copy of what the state says about a queue's tasks on disk.
type shelfView struct {
	queuestate.Shelf
	recalled []queuestate.Slot // sorted
}

func shelfOf(q *queuestate.Queue) shelfView { return shelfView{q.Shelf, slices.Clone(q.Recalled())} }

// obsolete reports whether the task in a slot is the copy of a job that was retried early.
func (v shelfView) obsolete(at queuestate.Slot) bool {
	_, found := slices.BinarySearchFunc(v.recalled, at, queuestate.Slot.Compare)
	return found
}

// queryStore sends a request to the store of postponed tasks.
func (s *server) queryStore(ctx context.Context, request []byte) ([]byte, error) {
	p := parker{server: s}
	if err := p.open(ctx); err != nil {
		return nil, err
	}
	return p.store.Query(ctx, stores.Read{Request: request})
}

// readShelf returns up to limit of the tasks on disk that follow a slot, due or not, within maxBytes.
func (s *server) readShelf(ctx context.Context, shelf queuestate.Shelf, after queuestate.Slot, limit, maxBytes int) ([]queuestate.Task, error) {
	if after.Compare(shelf.Cursor) > 0 {
		shelf.Cursor = after
	}
	query := postponed.Query{
		Partition: s.leader.Partition().Index,
		Shelf:     shelf,
		Now:       1 << 52, // so that all tasks count as due
		Tasks:     limit,
		Bytes:     maxBytes,
	}
	response, err := s.queryStore(ctx, query.Encode())
	if err != nil {
		return nil, err
	}

	tasks, _, err := postponed.ReadResponse(response)
	return tasks, err
}

// readShelfAt returns the task in a slot, and up to limit-1 that follow it.
func (s *server) readShelfAt(ctx context.Context, shelf queuestate.Shelf, at queuestate.Slot, limit int) ([]queuestate.Task, error) {
	before := queuestate.Slot{Due: at.Due, Offset: at.Offset - 1}
	if at.Offset == 0 {
		before = queuestate.Slot{Due: at.Due - 1, Offset: math.MaxInt64}
	}

	tasks, err := s.readShelf(ctx, shelf, before, limit, queuestate.MaxBody+queuestate.BodyOverhead)
	if err == nil && (len(tasks) == 0 || tasks[0].Slot != at) {
		return nil, queuestate.ErrMoving
	}
	return tasks, err
}

// findOnShelf returns the slot of the first task on disk that follows the cursor and has one of some sorted
// offsets, or zero if none does.
func (s *server) findOnShelf(ctx context.Context, shelf shelfView, offsets []storage.Offset) (queuestate.Slot, error) {
	search := postponed.Search{Partition: s.leader.Partition().Index, Shelf: shelf.Shelf, Offsets: offsets}
	for {
		response, err := s.queryStore(ctx, search.Encode())
		if err != nil {
			return queuestate.Slot{}, err
		}
		found, at, err := postponed.ReadFound(response)
		if err != nil || (found && !shelf.obsolete(at)) || at == (queuestate.Slot{}) {
			return at, err
		}
		search.Shelf.Cursor = at
	}
}
