package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/internal/disk/proof"
)

// Only this file deletes the directory of a topic or replica, and only in quarantine:
//
//	quarantine/<name>@<incarnation>~<n>/                        a whole topic
//	quarantine/<name>@<incarnation>.<partition>.<replica>~<n>/  a single replica
//	  INCARNATION   the marker, as in topics/
//	  REASON        why it was quarantined
//	  ...           the logs
//
// Each call requires a proof (package proof) for this cluster and the current recovery epoch. A
// directory is kept unless both its name and its marker match the proof.
//
// The contents are removed and synced first, then the marker, then the directory. A crash
// therefore leaves a directory with its marker, an empty one, or none, and the next call can
// finish the job.
//
// A detached replica's row leaves the journal last (raftlog.Host.Destroy), so it records the
// pending work. A row whose directory is already gone is not corruption.

// Destroyed describes what one call deleted.
type Destroyed struct {
	Dirs  []string // former paths, relative to the data directory
	Bytes int64    // total size of the deleted files
	// Kept lists the directories that match by name but were not deleted, because their marker
	// is missing or differs, or because they are being read.
	Kept []KeptDir
}

// KeptDir is a directory that was not destroyed.
type KeptDir struct {
	Dir    string
	Reason string
	Busy   bool // it is being read; if false, an operator must inspect it
}

// DestroyTopic deletes all quarantined directories of the incarnation that p proves dead,
// including those of single replicas. It does not touch topics/, and skips directories held for
// an operator ([QuarantinedDir.Held]); use DestroyQuarantined for those.
//
// The deletion is durable on success. After an I/O error it may be partial, and the call can be
// repeated. p comes from metastore.Store.Confirm. If it is rejected, nothing changes and the error
// says why. DestroyTopic blocks on disk I/O and is safe for concurrent use.
func (s *Store) DestroyTopic(p proof.Proof) (Destroyed, error) {
	id := s.dataDir.current()
	inc, err := p.DeadIncarnation(id.ClusterID, id.Epoch)
	if err != nil {
		return Destroyed{}, fmt.Errorf("storage: destroy a topic: %w", err)
	}
	return s.logs.destroy(inc, true, func(string, quarantinedName) bool { return true })
}

// DestroyReplica deletes the files of a detached replica (ReplicaSetAside), including those in
// quarantine. p must prove that the replica was removed from its group or that its topic
// incarnation is dead. The directory is first quarantined, with the timestamp at, so that
// nothing is deleted in topics/. Directories held for an operator are kept. Errors are as for
// DestroyTopic.
//
// st is the replica's state in the journal. The caller, raftlog.Host.Destroy, removes it from
// the journal afterwards.
func (s *Store) DestroyReplica(p proof.Proof, st ReplicaState, at time.Time) (Destroyed, error) {
	id := s.dataDir.current()
	inc, _ := st.Incarnation()
	if err := p.Covers(id.ClusterID, id.Epoch, inc, uint64(st.Group), uint64(st.Replica)); err != nil {
		return Destroyed{}, fmt.Errorf("storage: destroy %v: %w", st.Replica, err)
	}
	if st.Status != ReplicaSetAside {
		return Destroyed{}, fmt.Errorf("storage: destroy %v: replica is not detached", st.Replica)
	}

	d, err := s.logs.destroyReplica(st, at)
	if err != nil {
		err = fmt.Errorf("storage: destroy %v in %s: %w", st.Replica, st.Dir, err)
	}
	return d, err
}

// DestroyQuarantined deletes one quarantined directory. p must prove that the incarnation in
// its name is dead or, for a replica's directory, that the replica was removed from group. It
// returns ErrNotQuarantined if dir does not exist. Durability and other errors are as for
// DestroyTopic.
func (s *Store) DestroyQuarantined(p proof.Proof, dir string, group GroupID) (Destroyed, error) {
	base, _, err := inQuarantine(s.logs.fs, s.logs.root, dir)
	if err != nil {
		return Destroyed{}, err
	}

	id := s.dataDir.current()
	q, _ := parseQuarantinedName(base)
	_, replica, _ := parseReplicaBase(q.replica)
	if err := p.Covers(id.ClusterID, id.Epoch, q.incarnation, uint64(group), uint64(replica)); err != nil {
		return Destroyed{}, fmt.Errorf("storage: destroy %s/%s: %w", quarantineDir, base, err)
	}

	s.logs.quarantined.note(base) // an operator may have just copied it in
	return s.logs.destroy(q.incarnation, false, func(b string, _ quarantinedName) bool { return b == base })
}

// Incarnation returns the incarnation ID of the replica's topic. It reports false if the log is
// not in a topic directory.
func (st *ReplicaState) Incarnation() (Incarnation, bool) {
	_, base, ok := topicOf(st.Dir)
	if !ok {
		return Incarnation{}, false
	}
	_, inc, ok := parseTopicBase(base)
	return inc, ok
}

// Partition returns the partition number in the name of the replica's directory. It reports
// false if the log is not in a topic directory.
func (st *ReplicaState) Partition() (uint32, bool) {
	topic, _, ok := topicOf(st.Dir)
	base := strings.TrimPrefix(st.Dir, topic+"/")
	if !ok || !isReplicaBase(base) {
		return 0, false
	}

	p, _, _ := strings.Cut(base, ".")
	n, err := strconv.ParseUint(p, 10, 32)
	return uint32(n), err == nil
}

// Incarnation returns the topic incarnation ID in the directory's name. It reports false if the
// name has none.
func (d QuarantinedDir) Incarnation() (Incarnation, bool) {
	q, ok := parseQuarantinedName(strings.TrimPrefix(d.Dir, quarantineDir+"/"))
	return q.incarnation, ok
}

// Replica returns the replica ID in the directory's name. It reports false unless the directory
// belongs to a single replica.
func (d QuarantinedDir) Replica() (ReplicaID, bool) {
	q, _ := parseQuarantinedName(strings.TrimPrefix(d.Dir, quarantineDir+"/"))
	_, text, ok := strings.Cut(q.replica, ".")
	r, err := strconv.ParseUint(text, 10, 64)
	return ReplicaID(r), ok && err == nil
}

// Held reports whether the directory is exempt from automatic deletion, because its reason
// needs an operator ([ReasonKind.HeldForPerson]) or is unreadable. A directory without a REASON
// file is not held: its deletion was interrupted.
func (d QuarantinedDir) Held() bool { return isHeld(d.Reason, d.ReasonErr) }

func isHeld(why Reason, err error) bool {
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	return why.Kind.HeldForPerson()
}

// readReason reads the reason of a directory in quarantine.
func readReason(fsys FS, path string) (why Reason, err error) {
	text, err := readSmall(fsys, fsys.PathJoin(path, reasonFile), maxSealedText)
	if err == nil {
		_, why, err = decodeReason(text)
	}
	return why, err
}

// quarantinedName is the parsed name of a quarantined directory.
type quarantinedName struct {
	name        string
	incarnation Incarnation
	replica     string // "<partition>.<replica>"; empty for a whole topic
}

// parseQuarantinedName parses a name, including its number. It reports false if the name is not
// that of a topic or replica directory.
func parseQuarantinedName(base string) (q quarantinedName, ok bool) {
	stem, _, ok := parseQuarantined(base)
	if !ok {
		return q, false
	}

	at := strings.IndexByte(stem, '@')
	end := at + 1 + 2*len(q.incarnation)
	if at < 0 || len(stem) < end {
		return q, false
	}
	q.name, q.incarnation, ok = parseTopicBase(stem[:end])
	if !ok || len(stem) == end {
		return q, ok
	}

	if stem[end] != '.' {
		return q, false
	}
	q.replica = stem[end+1:]
	return q, isReplicaBase(q.replica)
}

// isReplicaBase reports whether base has the form "<partition>.<replica>".
func isReplicaBase(base string) bool {
	p, r, found := strings.Cut(base, ".")
	partition, err := strconv.ParseUint(p, 10, 32)
	replica, err2 := strconv.ParseUint(r, 10, 64)
	return found && errors.Join(err, err2) == nil && ReplicaDir("", uint32(partition), ReplicaID(replica)) == "/"+base
}

// destroyReplica quarantines a replica's directory if it is in topics/, and then deletes all of
// the replica's quarantined directories.
func (s *logSet) destroyReplica(st ReplicaState, at time.Time) (Destroyed, error) {
	if st.Group == MetadataGroup {
		return s.destroyMetadata(st.Replica)
	}

	topic, base, ok := topicOf(st.Dir)
	name, inc, named := parseTopicBase(base)
	replica := strings.TrimPrefix(st.Dir, topic+"/")
	if !ok || !named || !isReplicaBase(replica) || !strings.HasSuffix(replica, "."+strconv.FormatUint(uint64(st.Replica), 10)) {
		return Destroyed{}, errors.New("invalid replica directory name")
	}

	why := Reason{Kind: ReasonMovedAway, Text: "the replica is no longer assigned to this node", At: at}
	kept, err := s.quarantineReplica(st, topic, name, inc, base+"."+replica, why)
	if err != nil || len(kept.Kept) > 0 {
		return kept, err
	}

	return s.destroy(inc, true, func(_ string, q quarantinedName) bool { return q.replica == replica })
}

// destroyMetadata deletes what QuarantineMetadata has moved. It never uses the replica's Dir, which
// now holds the log of its successor.
func (s *logSet) destroyMetadata(r ReplicaID) (all Destroyed, err error) {
	s.destroying.Lock()
	defer s.destroying.Unlock()

	bases, err := s.quarantinedAs(metadataStem(r))
	if err != nil {
		return all, err
	}

	root := s.fs.PathJoin(s.root, quarantineDir)
	for _, base := range bases {
		bytes, err := s.unlink(s.fs.PathJoin(root, base))
		all.Bytes += bytes
		if err != nil {
			return all, err
		}
		all.Dirs = append(all.Dirs, quarantineDir+"/"+base)
	}

	if err := fsync.Dir(s.fs, root); !isMissing(err) {
		return all, err
	}
	return all, nil
}

// quarantineReplica moves a replica's directory from its topic directory to quarantine.
func (s *logSet) quarantineReplica(
	st ReplicaState,
	topic, name string,
	inc Incarnation,
	stem string,
	why Reason,
) (kept Destroyed, err error) {
	from, err := s.path(st.Dir)
	if err != nil {
		return kept, err
	}

	s.topics.Lock()
	defer s.topics.Unlock()
	if s.isOpenIn(st.Dir) { // an open log may have no files yet
		return kept, errors.New("its log is open")
	}
	if found, err := exists(s.fs, from); err != nil || !found {
		return kept, err // never created, deleted or already moved
	}

	if err := s.checkMarker(topic); err != nil {
		var foreign *MarkerError
		if errors.As(err, &foreign) {
			kept.Kept = []KeptDir{{Dir: st.Dir, Reason: err.Error()}}
			return kept, nil
		}
		return kept, err
	}

	// The directory leaves its topic's marker behind, and cannot be destroyed without one.
	if err := fsync.ReplaceFile(s.fs, s.fs.PathJoin(from, markerFile), encodeMarker(name, inc)); err != nil {
		return kept, err
	}
	return kept, s.moveToQuarantine(from, stem, why)
}

// QuarantineReplica moves the directory of a detached replica to quarantine and gives it its own
// marker (INCARNATION file). The rest of the topic stays. It returns nil if the directory does
// not exist, and a *MarkerError, without moving anything, if the topic directory's marker does
// not match. If why needs an operator, it also replaces the reason of a directory that was moved earlier.
//
// The move and the files are durable on success. After another error the move may or may not
// have happened. It is safe for concurrent use.
func (s *Store) QuarantineReplica(st ReplicaState, why Reason) error {
	topic, base, ok := topicOf(st.Dir)
	name, inc, named := parseTopicBase(base)
	replica := strings.TrimPrefix(st.Dir, topic+"/")
	if !ok || !named || !isReplicaBase(replica) || st.Status != ReplicaSetAside {
		return fmt.Errorf("storage: quarantine %v in %q: replica is not detached or not in a topic directory", st.Replica, st.Dir)
	}
	if err := s.CheckTopicDir(st.Dir); err != nil {
		return err
	}

	path, err := s.logs.path(st.Dir)
	if err == nil && why.Kind.HeldForPerson() {
		err = s.logs.replaceReason(base+"."+replica, why)
	}
	if err == nil {
		err = s.logs.syncBelow(path)
	}
	var kept Destroyed
	if err == nil {
		kept, err = s.logs.quarantineReplica(st, topic, name, inc, base+"."+replica, why)
	}
	if err == nil && len(kept.Kept) > 0 {
		err = errors.New(kept.Kept[0].Reason)
	}
	if err != nil {
		return fmt.Errorf("storage: quarantine %v in %s: %w", st.Replica, st.Dir, err)
	}
	return nil
}

// syncBelow recursively syncs the files and directories in dir. Unsynced log data relies on the
// journal, which drops a replica's entries when it is detached.
func (s *logSet) syncBelow(dir string) error {
	names, err := listSorted(s.fs, dir)
	if isMissing(err) {
		return nil
	}

	for _, name := range names {
		path := s.fs.PathJoin(dir, name)
		info, err := s.fs.Stat(path)
		if err == nil && info.IsDir() {
			err = s.syncBelow(path)
		} else if err == nil {
			err = s.syncFile(path)
		}
		if err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}

	return fsync.Dir(s.fs, dir)
}

func (s *logSet) syncFile(path string) error {
	f, err := s.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// isOpenIn reports whether a log in the replica directory rel is open or staged.
func (s *logSet) isOpenIn(rel string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasNoLogsLocked(rel) {
		return false
	}

	for _, logs := range [...]map[ReplicaID]*Log{s.mu.open, s.mu.staged} {
		for _, l := range logs {
			if l.rel == rel {
				return true
			}
		}
	}
	return false
}

// destroy deletes the selected quarantined directories of an incarnation whose INCARNATION files
// match their names. If skipHeld is true, it skips those held for an operator.
func (s *logSet) destroy(inc Incarnation, skipHeld bool, selected func(base string, q quarantinedName) bool) (all Destroyed, err error) {
	s.destroying.Lock()
	defer s.destroying.Unlock()

	root := s.fs.PathJoin(s.root, quarantineDir)
	bases, empty, err := s.quarantinedOf(inc)
	if err != nil {
		return all, err
	}

	for _, base := range bases {
		q, ok := parseQuarantinedName(base)
		if !ok || q.incarnation != inc || !selected(base, q) {
			continue
		}
		path := s.fs.PathJoin(root, base)
		if skipHeld && isHeld(readReason(s.fs, path)) {
			continue
		}

		why, err := s.markerMismatch(q, path)
		if err != nil {
			return all, err
		}
		if why != "" {
			all.Kept = append(all.Kept, KeptDir{Dir: quarantineDir + "/" + base, Reason: why})
			continue
		}

		if !s.startDeleting(base) {
			all.Kept = append(all.Kept, KeptDir{Dir: quarantineDir + "/" + base, Reason: beingRead, Busy: true})
			continue
		}
		bytes, err := s.unlink(path)
		s.endDeleting(base)
		all.Bytes += bytes
		if err != nil {
			return all, fmt.Errorf("storage: destroy %s/%s: %w", quarantineDir, base, err)
		}
		all.Dirs = append(all.Dirs, quarantineDir+"/"+base)
	}

	// This also covers deletions that an interrupted call did not sync.
	if !empty {
		err = fsync.Dir(s.fs, root)
	}
	return all, err
}

// markerMismatch returns why a directory's INCARNATION file does not match its name, or "" if it
// does.
func (s *logSet) markerMismatch(q quarantinedName, path string) (why string, err error) {
	text, err := readSmall(s.fs, s.fs.PathJoin(path, markerFile), maxSealedText)
	switch {
	case isMissing(err):
		// An empty directory is what an interrupted deletion leaves after removing the marker.
		names, err := s.fs.List(path)
		if err == nil && len(names) > 0 {
			why = "it has no marker"
		}
		return why, err
	case err != nil:
		return "its marker cannot be read: " + err.Error(), nil
	}

	name, inc, err := decodeMarker(text)
	switch {
	case err != nil:
		return "its marker is corrupt: " + err.Error(), nil
	case name != q.name || inc != q.incarnation:
		return "its marker names " + topicBase(name, inc), nil
	}
	return "", nil
}

// unlink deletes a directory, its INCARNATION file last, and returns the size of the deleted
// files. If path is a symbolic link, only the link is removed.
func (s *logSet) unlink(path string) (bytes int64, err error) {
	if s.fs.Remove(path) == nil { // a link or an empty directory
		s.forgetName(path)
		return 0, nil
	}

	// The other removals must be durable before the marker's. Otherwise a crash could leave
	// files without a marker, which no later call would delete.
	marked := false
	bytes, err = s.unlinkIn(path, func(name string) bool {
		marked = marked || name == markerFile
		return name == markerFile
	})
	if err == nil && marked {
		err = fsync.Dir(s.fs, path)
	}
	if err == nil && marked {
		var n int64
		n, err = s.unlinkIn(path, func(string) bool { return false })
		bytes += n
	}

	if err == nil {
		err = s.fs.Remove(path)
	}
	s.forgetName(path)
	return bytes, err
}

// unlinkIn recursively removes the entries of a directory that keep does not select.
func (s *logSet) unlinkIn(path string, keep func(string) bool) (bytes int64, err error) {
	names, err := listSorted(s.fs, path)
	if err != nil {
		return 0, err
	}

	for _, name := range names {
		if keep(name) {
			continue
		}

		at := s.fs.PathJoin(path, name)
		info, err := s.fs.Stat(at)
		switch {
		case errors.Is(err, fs.ErrNotExist): // already gone, or a dangling link
			err = nil
		case err == nil && info.IsDir():
			// Remove a link to a directory without following it.
			if s.fs.Remove(at) == nil {
				s.forgetName(at)
				continue
			}
			var n int64
			n, err = s.unlinkIn(at, func(string) bool { return false })
			bytes += n
			s.forgetName(at)
		case err == nil:
			bytes += info.Size()
		}

		if err == nil {
			err = s.fs.Remove(at)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return bytes, err
		}
	}
	return bytes, nil
}

// clearUnfinished removes the temporary topic directories left by a crash. It runs during Open,
// and skips directories that hold more than an INCARNATION file. Errors are ignored: leftovers
// are harmless, and the next Open tries again.
func (s *logSet) clearUnfinished() {
	root := s.fs.PathJoin(s.root, topicsDir)
	bases, err := subdirs(s.fs, root)
	if err != nil {
		return // TopicDirs reports the error
	}

	for _, base := range bases {
		made, unfinished := strings.CutPrefix(base, tempPrefix)
		if _, _, ok := parseTopicBase(made); !ok || !unfinished {
			continue
		}

		path := s.fs.PathJoin(root, base)
		names, err := s.fs.List(path)
		if err != nil || slices.ContainsFunc(names, func(name string) bool { return name != markerFile }) {
			continue
		}

		for _, name := range names {
			err = errors.Join(err, s.fs.Remove(s.fs.PathJoin(path, name)))
		}
		if err == nil {
			_ = s.fs.Remove(path)
		}
	}
}
