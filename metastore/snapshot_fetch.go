package metastore

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
)

// snapshotIdleTimeout is how long a snapshot stream may be idle before it is abandoned and
// requested again, so that a dead sender cannot block the replica.
const snapshotIdleTimeout = 10 * time.Second

var errSnapshotIdle = errors.New("metastore: snapshot stream timed out")

// noteBehind wakes fetchSnapshots because leader has trimmed entries that this replica needs.
// Raft calls it about once a second while that lasts, which also retries failed transfers. It
// does not block.
func (s *Store) noteBehind(leader raftlog.NodeID) {
	for {
		select {
		case s.behind <- leader:
			return
		default:
		}
		select { // drop an older notification
		case <-s.behind:
		default:
		}
	}
}

// maxSnapshotPause bounds the pause after a snapshot was received and then discarded,
// for example because the disk is full.
const maxSnapshotPause = 8 * time.Second

// fetchSnapshots fetches and installs snapshots on request, until the store is closed.
func (s *Store) fetchSnapshots() {
	var st *staging // partial snapshot from an interrupted transfer
	var pause time.Duration
	for {
		select {
		case <-s.lifetime.Done():
			return
		case leader := <-s.behind:
			if s.Failed() != nil {
				continue
			}

			var wasted bool
			st, wasted = s.catchUp(leader, st)
			if st != nil && st.kept {
				return // another transfer would overwrite it
			}
			if !wasted {
				pause = 0
				continue
			}
			pause = backoff.Next(pause, time.Second, maxSnapshotPause)
			_ = clock.Sleep(s.lifetime, pause, nil) // the loop checks s.lifetime
		}
	}
}

// catchUp fetches and installs one snapshot. If the transfer is interrupted, it returns the
// partial snapshot for the next attempt. wasted reports whether it discarded received data.
func (s *Store) catchUp(leader raftlog.NodeID, st *staging) (rest *staging, wasted bool) {
	log := s.config.Logger.With(zap.String("from", s.nameOf(leader)))
	log.Info("metadata is too far behind; requesting a snapshot")

	st, term, err := s.fetch(leader, st)
	if err == nil {
		log.Info("received metadata snapshot", zap.Uint64("index", uint64(st.at.Index)))
		if err = s.install(st, term); err == nil {
			log.Info("installed metadata snapshot", zap.Uint64("index", uint64(st.at.Index)))
			select { // drop a notification from before the installation
			case <-s.behind:
			default:
			}
			return nil, false
		}
	}

	if s.lifetime.Err() != nil {
		return nil, false
	}
	if st != nil && st.kept {
		log.Warn("installation of a metadata snapshot was interrupted; the next start completes or discards it", zap.Error(err))
		return st, false
	}
	log.Warn("metadata snapshot failed; will retry", zap.Error(err))
	if st != nil && errors.Is(err, errInterrupted) {
		return st, false
	}
	if st != nil {
		_ = st.discard() // the next attempt deletes any remains
	}
	return nil, st != nil
}

// fetch receives a snapshot, resuming st if possible. It returns what it has received and the
// sender's term.
func (s *Store) fetch(from raftlog.NodeID, st *staging) (_ *staging, term raftlog.Term, err error) {
	ctx, cancel := context.WithCancelCause(s.lifetime)
	defer cancel(nil)
	stream, err := s.config.Streamer.OpenStream(ctx, from, MethodSnapshot)
	if err != nil {
		return st, 0, interrupted(err)
	}
	defer stream.Close()
	defer context.AfterFunc(ctx, func() { _ = stream.Close() })()

	dog := newWatchdog(snapshotIdleTimeout, func() { cancel(errSnapshotIdle) })
	defer dog.stop()
	defer func() {
		if cause := context.Cause(ctx); cause != nil && errors.Is(err, errInterrupted) {
			err = fmt.Errorf("%w (%w)", err, cause)
		}
	}()

	request := snapshotRequest{replica: s.config.Replica, above: s.machine.applied().Index}
	if st != nil && st.at.Index > request.above {
		request.index = st.at.Index
		request.term = st.at.Term
		request.behind = st.last
	}
	out := chunkWriter{w: stream}
	out.write(chunkRequest, request.encode())
	if err := errors.Join(out.err, stream.CloseWrite()); err != nil {
		return st, 0, interrupted(err)
	}

	in := &chunkReader{r: watchedReader{stream, dog}}
	response, err := readStart(in, chunkResponse, decodeSnapshotResponse)
	if err != nil {
		return st, 0, err
	}

	switch {
	case response.kind == responseRefused:
		return st, 0, response.refused()
	case response.resumed() && request.index == 0:
		return st, 0, fmt.Errorf("%w: sender resumed a snapshot that was not requested", errMalformed)
	case response.resumed() && !response.matchesHash(st.hash):
		return st, 0, fmt.Errorf("%w: resumed snapshot has a different hash", errMalformed)
	case !response.resumed():
		if st, err = s.machine.stage(); err != nil {
			return nil, 0, err
		}
		st.hash = response.hash
	}
	return st, response.term, st.receive(in)
}

// watchedReader resets a watchdog after every read.
type watchedReader struct {
	io.Reader
	dog *watchdog
}

func (k watchedReader) Read(b []byte) (int, error) {
	n, err := k.Reader.Read(b)
	k.dog.kick()
	return n, err
}

// install replaces the state with a complete snapshot and resets the raft log to it, in the
// order given in generations.go. The group is closed meanwhile, so proposals and reads retry.
func (s *Store) install(st *staging, term raftlog.Term) error {
	c, err := st.check()
	if err == nil {
		err = st.checkCluster(s.config.Genesis)
	}
	if err == nil {
		err = st.checkHash(c, s.agreesOnStates())
	}

	// The received state must be durable before the log reset, which is the commit point.
	var id [8]byte
	if err == nil {
		_, err = io.ReadFull(s.config.Rand, id[:])
	}
	reset := binary.BigEndian.Uint64(id[:])
	if err == nil {
		err = st.mark(reset)
	}
	if err != nil {
		return err
	}

	begin := raftlog.Begin{Reset: reset, Index: st.at.Index, Term: st.at.Term, Conf: st.at.Conf}
	err = s.config.Host.ResetGroup(s.lifetime, s.config.Replica, begin, term)
	switch {
	case err == nil:
		if err := st.use(c); err != nil {
			st.kept = true
			return err // the database failed or was closed; the next Open finishes the switch
		}
		s.hashes.reset(st.at, st.hash)
	case raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown:
		// The node is stopping or its journal failed. Keep the record of the pending snapshot:
		// the next Open finds out whether the log reset is durable.
		st.kept = true
		if failed := s.config.Host.Failed(); failed != nil {
			s.fail(failed)
		}
		return err
	default:
		err = errors.Join(err, st.discard())
	}
	return errors.Join(err, s.reopen())
}

// errUnagreed rejects a snapshot without a hash that a majority of the voters agreed on.
var errUnagreed = raftlog.Retry(errors.New("metastore: the snapshot has no hash agreed by a majority of the voters"))

// errHashMismatch rejects a snapshot that does not match its hash.
var errHashMismatch = raftlog.Retry(errors.New("metastore: the snapshot does not have the hash that a majority of the voters agreed on"))

// checkHash verifies the received state against the agreed hash. The hash may be missing only
// if neither the received state c nor the local state (own) requires one.
func (st *staging) checkHash(c *catalog, own bool) error {
	if st.hash == nil {
		if own || c.agreesOnStates() {
			return errUnagreed
		}
		return nil
	}

	sum, err := digestOf(st.m.db, engineOf(st.m.db), st.generation, func(int) error { return nil })
	if err == nil && sum != *st.hash {
		err = errHashMismatch
	}
	return err
}

// reopen reopens the raft group if it was closed.
func (s *Store) reopen() error {
	g, err := s.openGroup(s.options())
	switch {
	case err == nil:
		s.group.set(g)
	case errors.Is(err, raftlog.ErrReplicaOpen):
		return nil
	case errors.Is(err, raftlog.ErrClosed):
		return err
	default:
		s.fail(err)
		return err
	}

	s.leaderMayHaveChanged()
	return nil
}
