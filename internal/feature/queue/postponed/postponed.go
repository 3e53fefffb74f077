// Package postponed is the store in which a topic's queues park their delayed tasks.
//
// Like a scheduler, it keeps records on disk in the order of their times. But it delivers
// nothing, because a task must not appear in its topic again: the leader of each partition
// puts tasks and reads them back, and package queuestate records how far it has read.
//
// Each topic has its own store, which is created when it is first needed. It is hidden from
// lists of topics, is backed up with its topic, and deletes itself after it.
package postponed

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/disk/shortage"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/storage"
)

const (
	// TrimDelay is the minimum age of the queue state on which a trim of the store is based. A
	// backup reads the queues and then the store within that time, and so finds every task that the
	// queues had moved to the store.
	TrimDelay = 5 * time.Minute
	// checkOwner is the interval at which a store looks at its topic.
	checkOwner = 10 * time.Second
)

// TopicOf returns the topic that holds the store of a topic.
func TopicOf(owner storage.Incarnation) string {
	return reserved.HiddenPart(owner)
}

// Put returns the command that stores tasks. It may be repeated.
func Put(partition uint32, parks uint64, shelf queuestate.Shelf, tasks []queuestate.Task) []byte {
	return command{opPut, partition, parks, []queuestate.Shelf{shelf}, tasks}.encode()
}

// Trim returns the command that removes the tasks that the queues in s have read back or no longer
// need.
func Trim(partition uint32, s *queuestate.State) []byte { return describe(opTrim, partition, s) }

// Rewind is like Trim, and also removes the tasks stored after state s. A restore appends it to the
// store's log.
func Rewind(partition uint32, s *queuestate.State) []byte { return describe(opRewind, partition, s) }

func describe(op op, partition uint32, s *queuestate.State) []byte {
	c := command{op: op, partition: partition, parks: s.Parks}
	for _, q := range s.Queues {
		if q.Shelf.ID != 0 {
			c.shelves = append(c.shelves, q.Shelf)
		}
	}
	slices.SortFunc(c.shelves, func(a, b queuestate.Shelf) int { return cmp.Compare(a.ID, b.ID) })
	return c.encode()
}

// Kind returns the kind of store that holds delayed tasks.
func Kind(memory *pebblestore.Memory) stores.Kind {
	return stores.Kind{
		Name:    reserved.Postponed,
		Removes: removes,
		Open: func(env stores.Env) (stores.Store, error) {
			db, err := pebblestore.Open(env, memory)
			if err != nil {
				return nil, err
			}

			s := &store{DB: db, env: env}
			if err := s.checkIndex(); err != nil {
				_ = db.Close() // err is the cause
				return nil, err
			}
			return s, nil
		},
	}
}

type store struct {
	*pebblestore.DB
	env     stores.Env
	indexed atomic.Bool // every committed task is in the index

	mu struct { // held to update or commit, because the backfill does so too
		shortage.Mutex
		uncommitted bool // commands were applied since the last Commit
	}
}

func (s *store) Apply(e rsm.Entry) ([]byte, error) {
	c, malformed := decodeCommand(e.Command)
	if malformed != nil {
		return nil, nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.uncommitted = true

	return pebblestore.Update(s.DB, func(b *pebblestore.Batch) ([]byte, error) {
		for _, t := range c.tasks {
			b.Set(taskKey(c.partition, c.shelves[0].ID, t.Slot), append(codec.AppendUvarints(nil, c.parks, uint64(t.Attempts)), t.Body...))
		}
		if c.op == opPut {
			addToIndex(b, c.partition, c.shelves[0].ID, c.tasks)
		} else {
			trimIndex(b, c)
			trim(b, c, shelfKey, afterCursor)
		}
		if c.op == opRewind {
			b.Scan(shelfKey(c.partition, 0), shelfKey(c.partition+1, 0), func(key, value []byte) bool {
				if parks, _ := binary.Uvarint(value); parks > c.parks {
					b.Delete(key)
				}
				return true
			})
		}
		return nil, nil
	})
}

// trim deletes a partition's tasks, except those after each queue's cursor and those of queues that
// first stored a task after c was made. It also serves their index: start returns the least key of a shelf,
// and kept the least that stays.
func trim(b *pebblestore.Batch, c command, start func(uint32, uint64) []byte, kept func(uint32, queuestate.Shelf) []byte) {
	from := start(c.partition, 0)
	for _, s := range c.shelves {
		b.DeleteRange(from, kept(c.partition, s))
		from = start(c.partition, s.ID+1)
	}
	if end := start(c.partition, c.parks+1); !slices.Equal(from, end) {
		b.DeleteRange(from, end)
	}
}

func (s *store) Query(_ context.Context, request []byte) ([]byte, error) {
	if q, malformed := decodeSearch(request); malformed == nil {
		return s.search(q)
	}
	if q, malformed := decodeLowest(request); malformed == nil {
		return s.lowest(q)
	}

	q, malformed := decodeQuery(request)
	if malformed != nil {
		return nil, nil
	}

	return pebblestore.View(s.DB, func(r *pebblestore.Reader) (_ []byte, err error) {
		var tasks []queuestate.Task
		var next queuestate.Millis
		r.Scan(afterCursor(q.Partition, q.Shelf), shelfKey(q.Partition, q.Shelf.ID+1), func(key, value []byte) bool {
			at := slotOf(key)
			d := codec.NewDecoder(value, stores.ErrDamaged)
			_ = d.Uvarint() // parks
			attempts := d.Uvarint32()
			body := d.Rest()

			q.Bytes -= len(body) + queuestate.BodyOverhead
			if at.Due > q.Now || len(tasks) == q.Tasks || q.Bytes < 0 {
				next = at.Due
				return false
			}

			tasks = append(tasks, queuestate.Task{Slot: at, Attempts: attempts, Body: string(body)})
			err = d.End()
			return err == nil
		})
		return codec.AppendUvarints(queuestate.AppendTasks(nil, tasks), uint64(next)), err
	})
}

// Run keeps the store's replica count at its topic's: the store has the only copy of some records,
// and must not keep a cluster from shrinking. It also completes the index. Package topic deletes the
// store after its topic.
func (s *store) Run(ctx context.Context) {
	var indexing sync.WaitGroup
	defer indexing.Wait()
	indexing.Go(func() { s.backfill(ctx) })

	owner, ok := reserved.OwnerOf(s.env.Topic.Name)
	if !ok {
		return
	}
	for clock.Sleep(ctx, checkOwner+s.env.Standby(), nil) == nil {
		_ = s.env.Meta.CopyReplicas(ctx, s.env.Topic.Incarnation, owner) // repeated if it fails
	}
}
