package metastore

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/stelelog/stele/raftlog"
)

// staging is a snapshot being received into a new copy of the state (see generations.go). It
// survives an interrupted stream, so that the transfer can resume. It is not safe for concurrent
// use, but entries may be applied meanwhile.
type staging struct {
	m          *machine
	generation uint32
	at         applied // position of the snapshot; zero before its header arrives
	last       []byte  // last key written, or nil
	buffered   []pair
	size       int     // bytes in buffered
	hash       *digest // expected hash; nil if the cluster version has no state hashes

	kept bool // the log may have been reset to it, so only the next Open may discard it
}

type pair struct{ key, value []byte }

// stage starts a new snapshot and deletes the remains of any earlier one.
func (m *machine) stage() (*staging, error) {
	return query(m.db, func() (*staging, error) {
		st := &staging{m: m, generation: m.db.generation() + 1}
		return st, m.db.clear(st.generation)
	})
}

// receive reads a snapshot or the rest of an interrupted one, and returns nil once it is
// complete. It rejects a snapshot that is not ahead of the state or does not match the
// interrupted one.
func (st *staging) receive(in *chunkReader) error {
	st.buffered = nil
	st.size = 0
	err := readState(in, st.header, st.put)
	if err == nil {
		err = st.flush()
	}
	return err
}

func (st *staging) header(f format, at applied) ([]byte, error) {
	if at.Index <= st.m.applied().Index {
		return nil, errSnapshotOld
	}
	if st.at.Index != 0 {
		if at.Index != st.at.Index || at.Term != st.at.Term {
			return nil, fmt.Errorf("%w: resumed snapshot is at index %d, expected %d", errMalformed, at.Index, st.at.Index)
		}
		return st.last, nil
	}

	st.at = at
	return nil, errors.Join(st.put([]byte{tableFormat}, f.encode()), st.put([]byte{tableApplied}, at.encode()), st.flush())
}

// put buffers a pair, flushing when the buffer is full.
func (st *staging) put(key, value []byte) error {
	p := pair{append([]byte(nil), key...), append([]byte{}, value...)}
	st.buffered = append(st.buffered, p)
	st.size += len(key) + len(value)
	if st.size < chunkTarget {
		return nil
	}
	return st.flush()
}

// flush writes the buffered pairs without syncing. They are synced once the snapshot is
// complete.
func (st *staging) flush() error {
	pairs := st.buffered
	generation := st.generation
	st.buffered = nil
	st.size = 0
	if len(pairs) == 0 {
		return nil
	}

	err := st.m.db.run(func() error {
		return engineOf(st.m.db).commit(pebble.NoSync, func(b *pebble.Batch) error {
			for _, p := range pairs {
				if err := b.Set(stateKey(generation, p.key), p.value, nil); err != nil {
					return err
				}
			}
			return nil
		})
	})
	if last := pairs[len(pairs)-1].key; err == nil && !inHeader(last) {
		st.last = last
	}
	return err
}

// check validates the whole received state and returns its catalog.
func (st *staging) check() (*catalog, error) {
	generation := st.generation
	index := st.at.Index
	return query(st.m.db, func() (*catalog, error) {
		v := stateView{engineOf(st.m.db), generation}
		at, loaded, err := loadState(v, st.m.newest)
		if err == nil {
			err = checkInvariants(v)
		}
		if err == nil && at.Index != index {
			err = corrupt("snapshot header has index %d, but its state has index %d", index, at.Index)
		}
		return loaded, err
	})
}

// discard deletes the received data.
func (st *staging) discard() error {
	generation := st.generation
	st.at = applied{}
	st.last = nil
	return st.m.db.run(func() error { return st.m.db.clear(generation) })
}

// mark makes the received state durable and ties it to the given log reset.
func (st *staging) mark(reset uint64) error {
	m := mark{st.generation, reset}
	return st.m.db.run(func() error { return st.m.db.setMark(m) })
}

// use switches to the received, validated state and wakes watchers. No entries may be applied
// concurrently.
func (st *staging) use(c *catalog) error {
	generation := st.generation
	at := st.at
	return st.m.db.run(func() error {
		if err := st.m.db.use(generation); err != nil {
			return err
		}

		st.m.mu.Lock()
		defer st.m.mu.Unlock()
		st.m.mu.catalog = c
		st.m.mu.changeLog.restart(at.Index)
		st.m.mu.watched.wakeAll()
		st.m.mu.departures++
		st.m.publishLocked(at, true)
		return nil
	})
}

// checkCluster rejects a state from another cluster or recovery epoch, which a corrupt or
// misdirected node could send.
func (st *staging) checkCluster(g Genesis) error {
	generation := st.generation
	return st.m.db.run(func() error {
		t := newTx(stateView{engineOf(st.m.db), generation})
		c := t.cluster()
		if t.err == nil && (c.ID != g.ClusterID || c.Epoch != g.epoch()) {
			t.err = raftlog.Refused(corrupt("snapshot belongs to cluster %v epoch %d", c.ID, c.Epoch))
		}
		return t.err
	})
}
