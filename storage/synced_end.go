package storage

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// # Synced end: <dir>/SYNCED
//
// A journal whose tail was truncated, zeroed or deleted looks like a shorter,
// valid journal. SYNCED records the end of the last synced round outside the
// journal, so that Open can tell the two apart.
//
//	 0  u32  crc32c of bytes 4..64, seeded with the key like a round header
//	 4  4    "SSE" and the version, 1
//	 8  u64  generation
//	16  u64  salt of the generation
//	24  u64  end of the round in the generation's file
//	32  32   zeros
//
// The record is overwritten after a round's sync has returned and before the
// round is acknowledged. Every value it has ever held is therefore a lower bound
// on what is durable, and it needs no sync to be correct: a power loss, a failed
// write or a release that does not know the file only leaves an older bound.
const (
	syncedEndFile  = "SYNCED"
	syncedEndMagic = uint32('S') | uint32('S')<<8 | uint32('E')<<16 | 1<<24
)

func putSyncedEnd(b *[headerSize]byte, key uint64, end position) {
	le := binary.LittleEndian
	clear(b[:])
	le.PutUint32(b[4:], syncedEndMagic)
	le.PutUint64(b[8:], end.generation)
	le.PutUint64(b[16:], end.salt)
	le.PutUint64(b[24:], uint64(end.offset))
	le.PutUint32(b[:], headerCRC(key, b[:]))
}

func parseSyncedEnd(b []byte, key uint64) (end position, ok bool) {
	le := binary.LittleEndian
	if len(b) < headerSize || le.Uint32(b[4:]) != syncedEndMagic || le.Uint32(b) != headerCRC(key, b) {
		return end, false
	}
	end = position{generation: le.Uint64(b[8:]), salt: le.Uint64(b[16:]), offset: int64(le.Uint64(b[24:]))}
	return end, end.offset >= 0
}

// reaches reports whether a journal that ends at p includes synced. A later
// generation does, because its header records where its predecessor ends.
func (p position) reaches(synced position) bool {
	if p.generation != synced.generation {
		return p.generation > synced.generation
	}
	return p.salt == synced.salt && p.offset >= synced.offset
}

func syncedEndPath(fsys FS, journal string) string {
	return fsys.PathJoin(fsys.PathDir(journal), syncedEndFile)
}

// checkSyncedEnd returns a *DamageError if the journal in dir ends before the
// recorded end. A missing or corrupt record proves nothing and is not an error.
func (r *recovered) checkSyncedEnd(fsys FS, dir string) error {
	path := syncedEndPath(fsys, dir)
	b, err := readWhole(fsys, path)
	if isMissing(err) {
		return nil
	}
	if err != nil {
		return err
	}

	synced, ok := parseSyncedEnd(b, r.copies[r.newest].key)
	r.syncedEndCorrupt = !ok
	if !ok || r.end.reaches(synced) {
		return nil
	}
	return &DamageError{
		Path:   r.lastRound.path,
		Offset: r.end.offset,
		Reason: fmt.Sprintf(
			"synced data is missing: the journal ends here in generation %d, but %s records a sync up to byte %d of generation %d",
			r.end.generation, path, synced.offset, synced.generation),
	}
}

// syncedEnd writes the SYNCED file. It is guarded by journal.writing.
type syncedEnd struct {
	file    vfs.File // nil until the journal is recovered, and once closed
	buf     [headerSize]byte
	failing bool // a failure was logged, and no sync has succeeded since
}

func (e *syncedEnd) write(key uint64, end position) error {
	putSyncedEnd(&e.buf, key, end)
	_, err := e.file.WriteAt(e.buf[:], 0)
	return err
}

// sync writes the record again first: a failed sync may have left its page clean.
func (e *syncedEnd) sync(key uint64, end position) error {
	if err := e.write(key, end); err != nil {
		return err
	}
	return e.file.SyncData()
}

func (e *syncedEnd) close() error {
	f := e.file
	e.file = nil
	if f == nil {
		return nil
	}
	return f.Close()
}

// openSyncedEnd durably records the end of the recovered journal. The file stays
// open, so that later rounds need no free descriptor.
func (j *journal) openSyncedEnd() error {
	w := &j.writing
	path := syncedEndPath(j.fs, j.dir)
	f, err := j.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err == nil {
		w.synced.file = f
		err = errors.Join(w.synced.sync(j.key, w.at), fsync.Dir(j.fs, j.fs.PathDir(path)))
	}
	if err != nil {
		return fmt.Errorf("storage: write %s: %w", path, err)
	}
	return nil
}

// recordSyncedEnd records that the journal is durable up to end. The caller
// holds writing.
func (j *journal) recordSyncedEnd(end position) {
	if e := &j.writing.synced; e.file != nil {
		if err := e.write(j.key, end); err != nil {
			j.syncedEndFailed(err)
		}
	}
}

// syncedEndFailed logs a failure to record the journal's end. Nothing else is needed: the
// journal write is durable, and the older record is still a valid lower bound.
func (j *journal) syncedEndFailed(err error) {
	if e := &j.writing.synced; !e.failing {
		e.failing = true
		j.logger.Warn("cannot record the synced end of the journal; a lost journal tail may go undetected",
			zap.String("file", syncedEndPath(j.fs, j.dir)), zap.Error(err))
	}
}

// SyncEnd syncs the record of where the journal ends, which Open uses to detect
// a lost journal tail. Every round updates the record, and the update survives
// the process; SyncEnd makes it survive a power loss too. Rounds are durable
// without it, so a failure is only logged.
//
// SyncEnd blocks for one sync, during which rounds wait. It is safe for
// concurrent use and does nothing on a closed or failed Store.
func (s *Store) SyncEnd() {
	j := s.journal
	w := &j.writing
	w.Lock()
	defer w.Unlock()
	if j.failure() != nil {
		return
	}

	if err := w.synced.sync(j.key, w.at); err != nil {
		j.syncedEndFailed(err)
		return
	}
	w.synced.failing = false
}
