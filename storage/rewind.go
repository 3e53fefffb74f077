package storage

import (
	"errors"
	"slices"
)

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
	st.Log, st.Conf, st.Tail = row.Log, row.Conf, slices.Concat(row.Tail, st.Tail)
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
