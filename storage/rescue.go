package storage

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
)

// LogsFailedError is returned by a Checkpoint that succeeded although some partition logs could
// not be synced. Journal files are freed as usual. The logs remain failed, and every checkpoint
// stores their unsynced entries until RewindLog is called or the store is reopened.
type LogsFailedError struct {
	Replicas []ReplicaID // replicas whose logs failed, sorted
	Errs     []error     // the corresponding errors
}

func (e *LogsFailedError) Error() string {
	return fmt.Sprintf("storage: checkpoint could not sync the logs of %v; first error: %v", e.Replicas, e.Errs[0])
}

func (e *LogsFailedError) Unwrap() []error { return e.Errs }

// rescue rewrites the checkpoint table rows of logs that failed to sync. Such a log is durable
// up to its position in the newest copy of the table. The entries applied since then are still
// in the journal, and rescue copies them into the row. Then
//
//	{log up to the row's position} + {the row's entries} + {carry} + {later frames}
//
// is complete, and the row needs no earlier generation. The caller holds checkpointing.
func (j *journal) rescue(rows []ReplicaState, failed []ReplicaID, to tableAt) error {
	// The previous checkpoint's row can be reused if the log has not advanced since.
	rescued := make(map[ReplicaID]ReplicaState, len(failed))
	missing := map[ReplicaID]bool{}
	for i := range rows {
		row := &rows[i]
		if !slices.Contains(failed, row.Replica) {
			continue
		}
		if r, ok := j.rescued[row.Replica]; ok && r.Log.Reset == row.Log.Reset && r.lastIndex() == row.Log.LastIndex {
			rescued[row.Replica] = r
		} else {
			missing[row.Replica] = true
		}
	}

	if len(missing) > 0 {
		p, err := j.replayTo(to, missing)
		if err != nil {
			return err
		}
		for i := range rows {
			if row := &rows[i]; missing[row.Replica] {
				if rescued[row.Replica], err = rescuedRow(p.states[row.Replica], &row.Log); err != nil {
					return fmt.Errorf("%v: %w", row.Replica, err)
				}
				if err := readReferences(j.fs, j.root, new(rescued[row.Replica])); err != nil {
					return err
				}
			}
		}
	}

	for i := range rows {
		if r, ok := rescued[rows[i].Replica]; ok {
			rows[i].Log = r.Log
			rows[i].Conf = r.Conf
			rows[i].Tail = r.Tail
		}
	}
	j.rescued = rescued
	return nil
}

// rescuedRow truncates the replayed state after the applied entries. The frame that starts the
// next journal file may replace later ones.
func rescuedRow(st *ReplicaState, applied *LogPosition) (ReplicaState, error) {
	if st == nil || st.Log.Reset != applied.Reset || st.Log.LastIndex > applied.LastIndex || st.lastIndex() < applied.LastIndex {
		return ReplicaState{}, fmt.Errorf("replaying the journal does not reach entry %d", applied.LastIndex)
	}

	r := *st
	r.Tail = slices.Clone(st.Tail[:applied.LastIndex-st.Log.LastIndex])
	for i := range r.Tail {
		r.Tail[i].Data = bytes.Clone(r.Tail[i].Data) // do not retain the round's buffer
	}
	return r, nil
}

// replayTo replays the given replicas from the newest copy of the checkpoint table to the start
// of the given journal generation. Those writes are synced, and their files are not reused
// during the checkpoint.
func (j *journal) replayTo(to tableAt, replicas map[ReplicaID]bool) (_ *replay, err error) {
	slot := 1 - j.olderSlot()
	path := j.path(tableName(slot))
	b, err := readWhole(j.fs, path)
	if err != nil {
		return nil, err
	}
	t, err := decodeTable(b)
	if err != nil {
		return nil, &DamageError{Path: path, Reason: err.Error()}
	}

	s := &scan{fs: j.fs, dir: j.dir, key: j.key}
	defer func() {
		cerr := s.close()
		if err == nil {
			err = cerr
		}
	}()
	for _, f := range j.filesBetween(t.generation, to.generation) {
		if err := s.add(f.number, t.generation); err != nil {
			return nil, err
		}
	}
	chain, damage := s.chain(s.find(to.generation, to.salt), tableAt{t.generation, t.salt})
	if damage != nil {
		return nil, damage
	}

	p := newReplay(slices.DeleteFunc(t.rows, func(r ReplicaState) bool { return !replicas[r.Replica] }))
	for _, l := range chain[:len(chain)-1] {
		if err := l.replayOf(replicas, p); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// replayOf replays the given replicas' frames in a finished generation.
func (l *link) replayOf(replicas map[ReplicaID]bool, p *replay) error {
	for at := int64(0); at < l.end; {
		r, err := l.file.round(at)
		if err != nil {
			return err
		}
		if r == nil {
			return &DamageError{
				Path:   l.file.path,
				Offset: at,
				Reason: fmt.Sprintf(
					"journal generation %d ends early, want data up to byte %d", l.file.first.generation, l.end),
			}
		}

		r.frames = slices.DeleteFunc(r.frames, func(f Frame) bool { return !replicas[f.Replica] })
		if err := r.applyTo(p); err != nil {
			return err
		}
		at = r.end()
	}
	return nil
}

// ErrLogFailed is matched by the error of opening a log after a write or sync of
// it has failed. RewindLog, a reset or reopening the store clears the condition.
var ErrLogFailed = errors.New("failed in this process")

// RewindLog lets a failed log be opened again. It returns st with the log moved
// back to its last checkpointed position and all later entries in Tail, as Open
// would recover it. Opening the log from that state discards the bytes that the
// failure left in doubt.
//
// Call it after a Checkpoint has listed the replica in a *LogsFailedError and
// before capturing states for the next Rotate, which must be given the returned
// state. It reports false and changes nothing if the log is open or lost, or if
// that checkpoint does not cover st.
func (s *Store) RewindLog(st ReplicaState) (ReplicaState, bool) {
	s.journal.checkpointing.Lock()
	defer s.journal.checkpointing.Unlock()

	row, ok := s.journal.rescued[st.Replica]
	covered := ok && row.Log.Reset == st.Log.Reset && row.lastIndex() == st.Log.LastIndex
	if !covered || st.Status != ReplicaLive || !s.logs.clearFailure(st.Replica) {
		return st, false
	}

	st.Hard.Commit = max(st.Hard.Commit, st.Log.LastIndex)
	st.Log = row.Log
	st.Conf = row.Conf
	st.Tail = slices.Concat(row.Tail, st.Tail)
	return st, true
}

// clearFailure forgets the failure of a closed log, unless its files are lost.
func (s *logSet) clearFailure(r ReplicaID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.mu.failed[r].err; err == nil || errors.Is(err, ErrLogLost) {
		return false
	}
	delete(s.mu.failed, r)
	return true
}
