package metastore

import (
	"encoding/binary"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/stelelog/stele/raftlog"
)

// # Generations
//
// State keys are prefixed with a generation. A snapshot is received under the next generation,
// and replaces the current state only once the replica's log has been reset to the snapshot's
// index. State and log must switch together, or a restart would find one without the other. The
// log switches with a frame in the raft journal (Host.ResetGroup), which carries a random reset
// ID.
//
//	1  after the new state is complete and verified, sync the mark: its
//	   generation and the reset ID
//	2  sync the reset frame                       <- the commit point
//	3  switch generation and delete the mark      (one synced batch)
//	4  delete the old state
//
// A crash before step 2 leaves a staged state whose reset is not in the journal. Open deletes
// it after checking that the current state fits the log. A crash between steps 2 and 3 leaves a
// mark whose reset is in the journal, and Open performs step 3. After step 3, at most the old
// state remains to be deleted. Pebble's write-ahead log is sequential and is synced in step 1,
// so the marked state is durable whenever the frame is.
//
// Readers must not see a half-deleted state. Step 4 starts only after the generation has
// changed in memory, and readers recheck the generation when they finish (see readCurrent).

// Keys of node-local data. generationKey holds the number of the current copy of the state.
// markKey identifies a received snapshot that is complete but not yet in use.
const (
	generationKey = string(prefixLocal) + "g"
	markKey       = string(prefixLocal) + "s"
	divergedKey   = string(prefixLocal) + "d" // present if the state has diverged
)

// mark identifies a completely received snapshot and the raft log reset that will activate it.
type mark struct {
	generation uint32
	reset      uint64
}

func (m mark) encode() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(nil, m.generation), m.reset)
}

func decodeMark(b []byte) (mark, error) {
	if len(b) != 12 {
		return mark{}, corrupt("snapshot mark has invalid length %d", len(b))
	}
	return mark{binary.BigEndian.Uint32(b), binary.BigEndian.Uint64(b[4:])}, nil
}

// switches reports whether Open must switch to the received snapshot m, because the journal
// contains the log reset that activates it.
func (m mark) switches(inUse uint32, reset uint64) bool {
	return m.reset != 0 && m.reset == reset && m.generation == inUse+1
}

// generation returns the number of the current copy of the state. It must be called inside
// database.run, like the other methods here that do not call run themselves.
func (d *database) generation() uint32 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.generation
}

func (d *database) setGeneration(g uint32) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.generation = g
}

func (d *database) readGeneration() error {
	v, err := getPebble(engineOf(d), []byte(generationKey))
	if err != nil {
		return err
	}

	generation := uint32(1)
	if v != nil {
		if len(v) != 4 {
			return corrupt("generation record has invalid length %d", len(v))
		}
		generation = binary.BigEndian.Uint32(v)
	}
	d.setGeneration(generation)
	return nil
}

// finishInstall completes a snapshot installation that crashed after the raft log was reset.
// reset is the ID of the journal's last reset of this replica, or 0. It changes nothing if the
// current or the received state needs a command type above newest.
func (d *database) finishInstall(reset uint64, newest CommandType) error {
	return d.run(func() error {
		if err := checkReadable(d.newest(), newest); err != nil {
			return err
		}

		v, err := getPebble(engineOf(d), []byte(markKey))
		if v == nil || err != nil {
			return err
		}
		m, err := decodeMark(v)
		if err != nil || !m.switches(d.generation(), reset) {
			return err
		}

		if err := checkReadable(stateView{engineOf(d), m.generation}, newest); err != nil {
			return err
		}
		return d.use(m.generation)
	})
}

// removeStale deletes partly received snapshots and old states. It runs only after the group has
// opened on the current state, so that a failed Open deletes nothing.
func (d *database) removeStale() error {
	return d.run(func() error {
		if err := engineOf(d).commit(pebble.NoSync, func(b *pebble.Batch) error { return b.Delete([]byte(markKey), nil) }); err != nil {
			return err
		}
		return d.removeOthers()
	})
}

// removeOthers deletes all copies of the state except the current one.
func (d *database) removeOthers() error {
	g := d.generation()
	for _, r := range [...][2][]byte{
		{[]byte{prefixState}, stateKey(g, nil)},
		{prefixEnd(stateKey(g, nil)), []byte{prefixState + 1}},
	} {
		found := false
		err := scanRange(engineOf(d), r[0], r[1], func([]byte, []byte) error { found = true; return errStopScan })
		if err != nil && err != errStopScan {
			return err
		}
		if !found {
			continue
		}

		if err := engineOf(d).commit(pebble.NoSync, func(b *pebble.Batch) error { return b.DeleteRange(r[0], r[1], nil) }); err != nil {
			return err
		}
	}
	return nil
}

// clear deletes an unused copy of the state and the record of a pending snapshot.
func (d *database) clear(generation uint32) error {
	first := stateKey(generation, nil)
	return engineOf(d).commit(pebble.NoSync, func(b *pebble.Batch) error {
		if err := b.DeleteRange(first, prefixEnd(first), nil); err != nil {
			return err
		}
		return b.Delete([]byte(markKey), nil)
	})
}

// setMark records m as the pending snapshot, and syncs it together with all earlier writes.
func (d *database) setMark(m mark) error {
	return engineOf(d).commit(pebble.Sync, func(b *pebble.Batch) error { return b.Set([]byte(markKey), m.encode(), nil) })
}

// use durably switches to the given copy of the state and deletes the previous one.
func (d *database) use(generation uint32) error {
	err := engineOf(d).commit(pebble.Sync, func(b *pebble.Batch) error {
		if err := b.Set([]byte(generationKey), binary.BigEndian.AppendUint32(nil, generation), nil); err != nil {
			return err
		}
		return b.Delete([]byte(markKey), nil)
	})
	if err != nil {
		return err
	}

	d.setGeneration(generation)
	return d.removeOthers()
}

// commit commits a batch populated by fill.
func (e *engine) commit(sync *pebble.WriteOptions, fill func(*pebble.Batch) error) error {
	b := e.NewBatch()
	defer b.Close()
	err := fill(b)
	if err == nil {
		err = b.Commit(sync)
	}
	if err != nil {
		return fmt.Errorf("metastore: write: %w", err)
	}
	return nil
}

// readCurrent runs f on the current state. If a snapshot replaces the state meanwhile, f may
// have seen a partial state and is run again. An error has the outcome Retry.
func readCurrent[T any](d *database, f func(*tx) T) (T, error) {
	if d == nil {
		return *new(T), errMirror
	}

	found, err := query(d, func() (T, error) {
		for {
			g := d.generation()
			t := newTx(stateView{engineOf(d), g})
			found := f(t)
			if d.generation() == g {
				return found, t.err
			}
		}
	})
	if err != nil {
		err = retriable(err)
	}
	return found, err
}

// sync makes all earlier writes durable.
func (d *database) sync() error {
	return d.run(func() error {
		if err := engineOf(d).LogData(nil, pebble.Sync); err != nil {
			return fmt.Errorf("metastore: write: %w", err)
		}
		return nil
	})
}

// encodeDiverged encodes e without the list of agreeing replicas, which is only logged.
func encodeDiverged(e *StateDivergedError) []byte {
	b := binary.BigEndian.AppendUint64(nil, uint64(e.Index))
	return append(append(b, e.Own[:]...), e.Agreed[:]...)
}

func decodeDiverged(b []byte) (*StateDivergedError, error) {
	const sum = len(digest{})
	if len(b) != 8+2*sum {
		return nil, corrupt("divergence record has invalid length %d", len(b))
	}
	e := &StateDivergedError{Index: raftlog.Index(binary.BigEndian.Uint64(b))}
	copy(e.Own[:], b[8:])
	copy(e.Agreed[:], b[8+sum:])
	return e, nil
}

// noteDiverged durably records that the state has diverged.
func (d *database) noteDiverged(e *StateDivergedError) error {
	return d.run(func() error {
		return engineOf(d).commit(pebble.Sync, func(b *pebble.Batch) error { return b.Set([]byte(divergedKey), encodeDiverged(e), nil) })
	})
}

// checkNotDiverged returns the *StateDivergedError recorded by noteDiverged, if any.
func (d *database) checkNotDiverged() error {
	return d.run(func() error {
		v, err := getPebble(engineOf(d), []byte(divergedKey))
		if v == nil || err != nil {
			return err
		}

		e, err := decodeDiverged(v)
		if err != nil {
			return err
		}
		return e
	})
}
