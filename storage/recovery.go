package storage

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/internal/disk/leftover"
)

// # Crash recovery
//
// Failure model. Power may fail at any operation, repeatedly, even during Open. Each sector
// written since its file's last successful sync then independently holds the old or the new
// data. Alternatively only the process dies: all writes are then readable but may not be on
// disk, and the kernel may have forgotten a failed sync. Data that can be read is therefore not
// necessarily durable.
//
// Terms. A round is one write and one sync, and the next round starts only after that sync
// returns. A generation is one use of a journal file. The proven end P is the start of the last
// valid round or, if that is the first of its generation, the predecessor's proven end from its
// header. A copy of the table proves the first round of its generation.
//
//	1. Everything below P is durable, because a round is written only after the
//	   previous sync. Anything from P on may exist only in the page cache.
//	2. Acknowledgements depend only on synced rounds. These form a prefix, and
//	   replay finds all of it: the checksum covers generation, salt and offset, so
//	   stale file content can neither pose as a round nor end replay early. Replay
//	   may find one unacknowledged round more, which is harmless.
//	3. Open writes a new generation that follows P, not the end that it read. Its
//	   first round holds the states at P (carry frames) and the frames after P, and
//	   is synced before raft sees any of it. A generation exists only if that round
//	   is valid, so a crash leaves the old journal or the new one. Nothing is ever
//	   appended after a torn round.
//	4. Until then Open reuses no file with a complete generation above P, which may
//	   be the only record of acknowledged rounds, and none that the older copy of
//	   the table needs. So a file is free only if it is below the older copy or has
//	   no complete generation.
//	5. The table's rows are the states at a generation's start, and its first round
//	   carries the entries that are not in the logs, so replay from the newest copy
//	   is complete. Logs are synced before the copy is written, and the copy before
//	   files are freed. Files are freed only below the older copy, so a torn copy
//	   loses nothing. A log that fails to sync keeps its previous position, and its
//	   row holds the later entries (rescue.go).
//	6. The newest copy may itself exist only in the page cache. Open first rewrites
//	   and syncs one copy: the torn one if any, or else the newest with identical
//	   bytes, since a sync alone may do nothing. The other is untouched until then,
//	   so one durable, usable copy always exists.
//	7. Rule 1 separates corruption from a torn write. If replay stops at a bad
//	   round and any valid round was written after it, the bad round had been synced
//	   and is corrupt. First rounds of later generations do not count, because Open
//	   may have written them after an earlier P. It is also corruption if a
//	   predecessor ends before its proven end, or the journal before the synced end
//	   (synced_end.go). Otherwise the tail is torn and is discarded.
//
// # Resets
//
// A reset replaces a replica's log with one that starts at a snapshot, either empty or staged
// in advance. The new log has its own directory, and LogPosition.Reset selects it, so the reset
// frame is the atomic switch:
//
//	1. sync the staged files and their names
//	2. sync the round with the frame
//	3. open the replica, which deletes the other log
//
// A crash before 2 leaves the old log intact, and one after it the new log. Step 3 runs only on
// a durable state, so it deletes nothing that recovery could need. Table rows that still refer
// to the old log are harmless, because replay from them reaches the frame. A checkpoint of
// states captured before the frame must tolerate the missing log (journal.isSwitched). Later
// carry frames omit the entries that the reset dropped.
//
// # Trimmed logs
//
// Trimming changes a log's position and thus its next row. Files are deleted only when both
// copies of the table have the new start, because recovery may use either. Segments below the
// recovered start are deleted after opening.
//
// # References
//
// The journal may store a large entry as a reference to pages of its replica's log, beyond the
// log's end (log_prewrite.go). A reference is live until a later frame replaces its entry, ends
// its log or repeats the entry with its data, or until both copies of the table are past it.
//
//	R1. The pages, the segment's size and its name are synced before the reference is
//	    written. Every valid round, even an unacknowledged one, has its pages on disk.
//	R2. Referenced pages hold only the entry's data. The journal has the partial pages at
//	    both ends, so writing the neighboring frames cannot tear them.
//	R3. Referenced pages are overwritten or cut only after the frame that ends the
//	    reference is synced. Prewrite writes only beyond all such pages. Append cuts them
//	    when it gets another entry for their index, which the journal has synced. OpenLog
//	    first writes the entries above the log's position to the journal again, with their
//	    data. Trimming deletes only segments that both copies of the table are past.
//	R4. Open reads the references that are live at the end of the journal, and no others.
//	    The generation that it writes has their data, and both copies point at it before a
//	    log is opened. Logs are then truncated and refilled as if there had been none. A
//	    checkpoint does the same for the row of a failed log.
//	R5. By R1 and R3, a live reference that cannot be read or fails its checksum is lost
//	    synced data. It stays in Tail and in the journal (Entry.Lost), so the replica keeps
//	    the index and term of all that it acknowledged. Its log cannot be opened, and so it
//	    cannot vote, until a later Open can read the pages or a reset replaces the log.
//	R6. Referenced bytes count toward the size of a generation, in time to rotate and in
//	    disk space. Replay reads no more than without them, and Open has room for R4.
//	R7. A truncation that removes prewritten pages is synced before the segment is sealed.
//	    The pages of a replaced entry would otherwise return as trailing garbage.
//
// # Design notes
//
//   - A carry frame holds every entry above the row's log position, committed or not. Only the
//     state machine can compute offsets and verdicts, so logs are truncated at that position
//     and refilled through raft, even if later bytes look valid. The log up to the position,
//     the carry and later frames must be complete.
//   - The generation that Open writes therefore needs no earlier one. Open points both copies
//     at it, with the already synced log positions, so restarts do not lengthen the chain.
//   - Two or more complete generations above P mean that earlier Opens were killed. Open then
//     rewrites the newest in place, syncs it and points both copies at it, which frees the
//     others. A crash loop thus cannot accumulate files.
//   - A first round may exceed the target file size, and the file grows. A file is never
//     overwritten while it is needed, so its size does not matter.
//   - Files are zero-filled ahead of small rounds. Zeros are never a valid round, and bytes
//     after the last round are ignored.
//   - FrameSetAside keeps the replica's row but drops its entries. The replica no longer takes
//     part in raft, and its directory may be gone.

// openJournal recovers or creates the journal of a data directory. The returned states are
// durable, so raft may act on them. joined is true if the node has ever joined a cluster.
func openJournal(cfg Config, check *dirCheck, g *growth, leftovers *leftover.Set, joined bool) (*journal, []ReplicaState, error) {
	j := &journal{
		fs:     cfg.FS,
		root:   cfg.Dir,
		dir:    cfg.FS.PathJoin(cfg.Dir, journalDir),
		target: cfg.JournalFileSize,
		grows:  cfg.GrowJournal,
		growth: g,
		rand:   cfg.Rand,
		logger: cfg.Logger,
		direct: cfg.direct,
		check:  check,

		leftovers: leftovers,
	}
	j.mu.referenced = map[ReplicaID]Index{}
	created, err := j.ensure(cfg.Dir, joined)
	if err != nil {
		return nil, nil, err
	}

	r, err := readJournal(j.fs, j.dir)
	if err != nil {
		return nil, nil, err
	}
	if err := r.readReferences(j.fs, j.root); err != nil {
		return nil, nil, err
	}
	j.logger.Info("journal recovered", zap.Int("replicas", len(r.states)),
		zap.Uint64("generation", r.end.generation), zap.Int64("end", r.end.offset), zap.Int64("proven", r.proven.offset))
	j.logRepairs(r)

	if err := j.makeDurable(r, created); err != nil {
		return nil, nil, errors.Join(err, j.close())
	}
	if err := j.openSyncedEnd(); err != nil {
		return nil, nil, errors.Join(err, j.close())
	}
	return j, r.states, nil
}

// logRepairs logs the redundant files that were unusable and will be rewritten.
func (j *journal) logRepairs(r *recovered) {
	for slot, err := range r.torn {
		if err != nil {
			j.logger.Warn("checkpoint copy is corrupt or missing; repairing it from the other copy (check the disk unless the node crashed)",
				zap.String("file", j.path(tableName(slot))), zap.Error(err))
		}
	}
	if r.syncedEndCorrupt {
		j.logger.Warn("record of the synced end is corrupt; rewriting it without checking for a lost journal tail",
			zap.String("file", syncedEndPath(j.fs, j.dir)))
	}
}

// load initializes the journal's in-memory state from what recovery read.
func (j *journal) load(r *recovered) {
	t := r.copies[r.newest]
	j.key = t.key
	j.mu.files = r.files
	for _, f := range r.files {
		j.mu.lastNumber = max(j.mu.lastNumber, f.number)
	}
	for slot, c := range r.copies {
		if c != nil {
			j.mu.copies[slot] = tableAt{c.generation, c.salt}
		}
	}

	j.writing.gate = newGate(r.states, r.destroyed)
	for i := range r.states {
		if lost := lastLost(r.states[i].Tail); lost != 0 {
			j.mu.referenced[r.states[i].Replica] = lost
		}
	}
}

// makeDurable makes the recovered state durable by writing it as a new generation. created says that this
// Open has created the journal, and so has already synced all that it read.
func (j *journal) makeDurable(r *recovered, created bool) (err error) {
	j.load(r)

	durable := r.newest
	if !created {
		if durable, err = j.proveCopy(r); err != nil {
			return err
		}

		// The process that created the newest file may have crashed before this sync.
		if err := fsync.Dir(j.fs, j.dir); err != nil {
			return fmt.Errorf("storage: sync %s: %w", j.dir, err)
		}
	}

	// Earlier Opens were interrupted. Free their files, so that a crash loop cannot accumulate them.
	if r.unproven >= 2 {
		if err := j.proveNewest(r, durable); err != nil {
			return err
		}
	}

	generation := max(r.highest, j.mu.copies[0].generation, j.mu.copies[1].generation) + 1
	if err := j.begin(generation, r.proven, r.atProven, r.after); err != nil {
		return err
	}
	return j.moveTable(j.writing.at, r.atProven, durable)
}

// proveCopy rewrites and syncs one copy of the checkpoint table, because what was read may exist
// only in the page cache. It returns that copy's slot.
func (j *journal) proveCopy(r *recovered) (slot int, err error) {
	slot = r.newest
	if r.copies[1-slot] == nil {
		slot = 1 - slot
	}
	return slot, j.writeCopy(slot, r.copies[r.newest])
}

// moveTable points both copies of the checkpoint table at a durable journal generation that this
// Open wrote. The copy that is known to be durable is overwritten last. states are those at the
// generation's start.
func (j *journal) moveTable(at position, states []ReplicaState, durable int) error {
	t := &tableCopy{generation: at.generation, salt: at.salt, key: j.key, rows: rowsOf(states)}
	for _, slot := range [...]int{1 - durable, durable} {
		if err := j.writeCopy(slot, t); err != nil {
			return err
		}
	}
	j.dropFiles()
	return nil
}

// proveNewest makes the newest journal file, which holds only one write, durable by rewriting it
// in place.
func (j *journal) proveNewest(r *recovered, durable int) error {
	for _, note := range r.files {
		if note.generation != r.end.generation || note.salt != r.end.salt {
			continue
		}

		b := make([]byte, r.end.offset)
		f, err := j.fs.OpenReadWrite(j.path(journalName(note.number)), vfs.WriteCategoryUnspecified)
		if err != nil {
			return err
		}
		_, err = f.ReadAt(b, 0)
		if err == nil {
			_, err = f.WriteAt(b, 0)
		}
		if err == nil {
			err = f.SyncData()
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("storage: rewrite %s: %w", j.path(journalName(note.number)), err)
		}
	}

	if err := j.moveTable(r.end, r.atProven, durable); err != nil {
		return err
	}
	r.proven = r.end
	r.atProven = r.states
	r.after = nil
	return nil
}

// ensure creates the journal if it is missing. That is legitimate only in an otherwise empty
// directory that never joined a cluster, because the journal is created atomically before
// anything is acknowledged.
func (j *journal) ensure(home string, joined bool) (created bool, _ error) {
	ok, err := exists(j.fs, j.dir)
	if err != nil {
		return false, fmt.Errorf("storage: %s: %w", j.dir, err)
	}
	if ok {
		return false, nil
	}

	names, err := j.fs.List(home)
	if err != nil {
		return false, fmt.Errorf("storage: list %s: %w", home, err)
	}
	for _, n := range names {
		known := ignoredInDataDir(n) || n == lockFile || n == formatFile || n == identityFile || strings.HasSuffix(n, tempSuffix)
		if joined || !known {
			return false, &DamageError{Path: j.dir, Reason: "is missing"}
		}
	}

	if err := j.create(home); err != nil {
		return false, fmt.Errorf("storage: create %s: %w", j.dir, err)
	}
	return true, nil
}

// create makes a journal of one empty generation.
func (j *journal) create(home string) error {
	temp := j.dir + tempSuffix
	if err := j.fs.RemoveAll(temp); err != nil {
		return err
	}
	if err := j.fs.MkdirAll(temp, dirMode); err != nil {
		return err
	}

	t := &tableCopy{generation: 1, salt: j.rand(), key: j.rand()}
	b := emptyRound(nil)
	putRoundHeader(b, t.key, roundHeader{generation: t.generation, salt: t.salt})
	if err := fsync.WriteFile(j.fs, j.fs.PathJoin(temp, journalName(1)), padPage(b)); err != nil {
		return err
	}
	for slot := range j.mu.copies {
		if err := fsync.WriteFile(j.fs, j.fs.PathJoin(temp, tableName(slot)), encodeTable(nil, t)); err != nil {
			return err
		}
	}

	// The journal gets its name only once its files are durable, so a crash leaves all of it or none.
	if err := fsync.Dir(j.fs, temp); err != nil {
		return err
	}
	if err := j.fs.Rename(temp, j.dir); err != nil {
		return err
	}
	return fsync.Dir(j.fs, home)
}
