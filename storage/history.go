package storage

import (
	"errors"
	"fmt"
	"io"
	"strconv"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/internal/disk/sealed"
)

// A directory whose history contradicts a peer's is marked with <dir>/HALTED, a
// sealed text (see package sealed):
//
//	stele halted 1
//	epoch <decimal>       recovery epoch; the mark is void in later epochs
//	conflict <0 or 1>
//	group <decimal>
//	index <decimal>
//	peer <decimal>
//	crc32c <8 hexadecimal digits>
const (
	haltedFile    = "HALTED"
	haltedKind    = "halted"
	haltedVersion = 1

	conflictsDir = "conflicts"
)

var haltedKeys = [...]string{"epoch", "conflict", "group", "index", "peer"}

// HistoryError reports that a node's log contradicts what a peer knows, usually
// because a data directory was restored from a snapshot or backup. The node
// stops, its data is kept, and Open returns the error from then on.
type HistoryError struct {
	// Conflict is false if this node lost entries that it had acknowledged. It
	// is true if this node and Peer committed different entries; both may then
	// hold acknowledged records that the other lacks.
	Conflict bool
	Group    GroupID // raft group in which it was detected
	Index    Index   // the lost or conflicting entry; earlier ones may be affected too
	Peer     NodeID  // the group's leader at the time
}

func (e *HistoryError) Error() string {
	// A Stele node chooses new IDs by itself. With the old IDs, an empty directory gets this error again.
	const (
		newIDs      = "; a program that uses raftlog alone must also add the node's replicas again, with new IDs"
		noDowngrade = "; do not start an older release on this directory (see docs/recovery.md)"
	)
	if e.Conflict {
		return fmt.Sprintf("storage: conflicting committed histories: entry %d of %v is different or missing on the leader, node %d, "+
			"so some node lost synced data; do not delete this directory, which may hold the only copy of acknowledged records: "+
			"move it away and start the node with an empty one to follow the leader's history"+newIDs+noDowngrade,
			e.Index, e.Group, e.Peer)
	}
	return fmt.Sprintf("storage: data directory was rolled back: it lacks entry %d of %v, which it acknowledged to the leader, node %d "+
		"(restored snapshot or backup?); move the directory away and start the node with an empty one to rejoin"+newIDs+noDowngrade,
		e.Index, e.Group, e.Peer)
}

func encodeHalted(epoch uint64, e *HistoryError) []byte {
	var conflict uint64
	if e.Conflict {
		conflict = 1
	}

	var fields []sealed.Field
	for i, v := range [...]uint64{epoch, conflict, uint64(e.Group), uint64(e.Index), uint64(e.Peer)} {
		fields = append(fields, sealed.Field{Key: haltedKeys[i], Value: strconv.FormatUint(v, 10)})
	}
	return sealed.Encode(haltedKind, haltedVersion, fields)
}

func decodeHalted(text []byte) (epoch uint64, _ *HistoryError, err error) {
	version, err := sealed.Version(haltedKind, text)
	if err != nil {
		return 0, nil, err
	}
	if version != haltedVersion {
		return 0, nil, fmt.Errorf("version %d %w", version, errUnknown)
	}

	values, err := sealed.Decode(text, haltedKeys[:]...)
	if err != nil {
		return 0, nil, err
	}
	var n [len(haltedKeys)]uint64
	for i, v := range values {
		if n[i], err = strconv.ParseUint(v, 10, 64); err != nil {
			return 0, nil, err
		}
	}
	return n[0], &HistoryError{Conflict: n[1] != 0, Group: GroupID(n[2]), Index: Index(n[3]), Peer: NodeID(n[4])}, nil
}

// Halt durably marks the directory so that Open fails with cause until a forced
// recovery is applied to it. ReadOffline still reads it. Halt does not affect the
// open Store, and must not be called concurrently with itself or Close. After
// RetryShortages, it waits for file descriptors and disk space.
func (s *Store) Halt(cause *HistoryError) error {
	path := s.fs.PathJoin(s.Dir(), haltedFile)
	text := encodeHalted(s.Identity().Epoch, cause)
	if err := s.logs.retrier.Do(func() error { return fsync.ReplaceFile(s.fs, path, text) }); err != nil {
		return fmt.Errorf("storage: write %s: %w", path, err)
	}
	return nil
}

// checkHalted returns an error if Halt was called in the given recovery epoch.
func checkHalted(fsys FS, dir string, epoch uint64) error {
	path := fsys.PathJoin(dir, haltedFile)
	text, err := readSmall(fsys, path, maxSealedText)
	if isMissing(err) {
		return nil
	}
	if err != nil {
		return err
	}

	haltedEpoch, cause, err := decodeHalted(text)
	switch {
	case err != nil:
		return &DamageError{Path: path, Reason: err.Error()}
	case haltedEpoch < epoch:
		return nil
	}
	return fmt.Errorf("%w; recorded in %s", cause, path)
}

// Preserve durably copies the file of the segment that has entry sum.First to the conflicts
// directory of the Store and returns the path of the copy, which is never
// removed. Call it before overwriting a segment that is intact but differs from
// other replicas'. It returns ErrCompacted if the segment was trimmed. It is
// safe for concurrent use on different segments.
func (l *Log) Preserve(sum SegmentSum) (string, error) {
	v, err := l.view()
	if err != nil {
		return "", err
	}
	k := segmentOf(v.segments, sum.First)
	if k < 0 {
		return "", ErrCompacted
	}

	fsys := l.logs.fs
	from := v.segments[k].path
	dir := fsys.PathJoin(l.logs.root, conflictsDir)
	to := fsys.PathJoin(dir, fmt.Sprintf("%d.%x.%s", uint64(l.group), sum.Sum[:8], fsys.PathBase(from)))
	if err := makeDirs(fsys, dir); err != nil {
		return "", err
	}

	// After an interrupted repair only the existing copy is the original.
	copied, err := exists(fsys, to)
	if err == nil && !copied {
		err = copyAtomically(fsys, from, to)
	}
	if err != nil {
		return "", err
	}
	return to, fsync.Dir(fsys, dir)
}

// copyAtomically copies a file and syncs the content of the copy, not its name.
func copyAtomically(fsys FS, from, to string) error {
	src, err := fsys.Open(from)
	if err != nil {
		return err
	}
	defer src.Close()

	dst, err := fsys.Create(to+tempSuffix, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if _, err = io.Copy(unreserved(dst), src); err == nil {
		err = dst.Sync()
	}
	if err := errors.Join(err, dst.Close()); err != nil {
		return errors.Join(err, fsys.Truncate(to+tempSuffix, 0))
	}

	return fsys.Rename(to+tempSuffix, to)
}
