package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
)

// ErrNotQuarantined is returned when the requested directory is not in quarantine.
var ErrNotQuarantined = errors.New("storage: there is no such directory in quarantine")

// QuarantineNameError reports a name that is neither "quarantine/<name>~<number>" nor
// "<name>~<number>". It matches ErrNotQuarantined.
type QuarantineNameError struct {
	Name   string
	Reason string
}

func (e *QuarantineNameError) Error() string {
	return fmt.Sprintf("storage: %q is not a quarantined directory: %s", e.Name, e.Reason)
}

// Is matches ErrNotQuarantined.
func (e *QuarantineNameError) Is(target error) bool { return target == ErrNotQuarantined }

// QuarantineEntry describes a quarantined directory from its file names and sizes, its REASON
// file and its marker (INCARNATION file). The logs are not read.
type QuarantineEntry struct {
	QuarantinedDir

	// These fields are parsed from the directory's name. They are zero if it is not the name of
	// a topic or replica directory.
	Topic       string
	Incarnation Incarnation
	OfReplica   bool // the directory holds one replica, not a whole topic
	Partition   uint32
	Replica     ReplicaID

	// Foreign is a *MarkerError if the marker does not match the name, and nil otherwise.
	// MarkerTopic and MarkerIncarnation are the marker's content if it is intact.
	Foreign           error
	MarkerTopic       string
	MarkerIncarnation Incarnation

	Bytes int64 // total size of the files
	Files int
	Logs  []QuarantinedLog // by partition and replica
}

// QuarantinedLog describes a partition log in quarantine, based on its file names.
type QuarantinedLog struct {
	Partition uint32
	Replica   ReplicaID
	Dir       string // relative to the data directory
	Reset     uint64 // ID of the reset that started the log, or 0
	Segments  int
	Bytes     int64
	First     Index  // first index of the first segment; 0 without segments
	Start     Offset // offset of the first record
	Last      Index  // first index of the last segment
}

// Describe returns the contents of a quarantined directory. It only lists directories and reads
// two small files. It returns ErrNotQuarantined if dir does not exist. It is safe for
// concurrent use, but may omit files that are being deleted.
func (s *Store) Describe(dir string) (QuarantineEntry, error) {
	return describeQuarantined(s.logs.fs, s.logs.root, dir)
}

// Describe is Store.Describe for a directory that is not open.
func (o *Offline) Describe(dir string) (QuarantineEntry, error) {
	return describeQuarantined(o.fs, o.root, dir)
}

// quarantinedBase returns the last path element of a quarantined directory. It rejects paths
// that lead outside the quarantine.
func quarantinedBase(dir string) (base string, err error) {
	base = strings.TrimPrefix(dir, quarantineDir+"/")
	switch _, _, ok := parseQuarantined(base); {
	case strings.ContainsAny(base, "/\\\x00"):
		return "", &QuarantineNameError{dir, "it contains a path separator"}
	case !ok:
		return "", &QuarantineNameError{dir, "it does not end with ~ and a number"}
	}
	return base, nil
}

// inQuarantine returns the base name and path of an existing quarantined directory.
func inQuarantine(fsys FS, root, dir string) (base, path string, err error) {
	if base, err = quarantinedBase(dir); err != nil {
		return "", "", err
	}

	path = fsys.PathJoin(root, quarantineDir, base)
	info, err := fsys.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist) || (err == nil && !info.IsDir()):
		return "", "", fmt.Errorf("%w: %s/%s", ErrNotQuarantined, quarantineDir, base)
	case err != nil:
		return "", "", fmt.Errorf("storage: %s/%s: %w", quarantineDir, base, err)
	}
	return base, path, nil
}

func describeQuarantined(fsys FS, root, dir string) (QuarantineEntry, error) {
	e, err := walkQuarantined(fsys, root, dir)
	e.Logs = newestLogs(e.Logs)
	return e, err
}

// walkQuarantined describes a directory with all its logs, including replaced ones.
func walkQuarantined(fsys FS, root, dir string) (QuarantineEntry, error) {
	base, path, err := inQuarantine(fsys, root, dir)
	if err != nil {
		return QuarantineEntry{}, err
	}

	e := QuarantineEntry{QuarantinedDir: readQuarantined(fsys, root, base)}
	if q, ok := parseQuarantinedName(base); ok {
		e.Topic = q.name
		e.Incarnation = q.incarnation
		if q.replica != "" {
			e.OfReplica = true
			e.Partition, e.Replica, _ = parseReplicaBase(q.replica)
		}
	}
	e.readMarker(fsys, path)

	w := quarantineWalk{fs: fsys, e: &e}
	if err := w.dir(path, e.Dir, 0); err != nil {
		return e, fmt.Errorf("storage: list %s: %w", e.Dir, err)
	}
	slices.SortFunc(e.Logs, func(a, b QuarantinedLog) int { return strings.Compare(a.Dir, b.Dir) })
	return e, nil
}

// readMarker compares the INCARNATION file with the directory's name.
func (e *QuarantineEntry) readMarker(fsys FS, path string) {
	text, err := readSmall(fsys, fsys.PathJoin(path, markerFile), maxSealedText)
	if isMissing(err) {
		e.Foreign = &MarkerError{Dir: e.Dir, Reason: "it has no marker", Err: err}
		return
	}
	if err != nil {
		e.Foreign = &MarkerError{Dir: e.Dir, Reason: "its marker cannot be read", Err: err}
		return
	}

	e.MarkerTopic, e.MarkerIncarnation, err = decodeMarker(text)
	switch {
	case err != nil:
		e.MarkerTopic = ""
		e.MarkerIncarnation = Incarnation{}
		e.Foreign = &MarkerError{Dir: e.Dir, Reason: "its marker is corrupt", Err: err}
	case e.MarkerTopic != e.Topic || e.MarkerIncarnation != e.Incarnation:
		e.Foreign = &MarkerError{Dir: e.Dir, Reason: "its marker names " + topicBase(e.MarkerTopic, e.MarkerIncarnation)}
	}
}

// parseReplicaBase parses "<partition>.<replica>".
func parseReplicaBase(base string) (uint32, ReplicaID, bool) {
	if !isReplicaBase(base) {
		return 0, 0, false
	}
	p, r, _ := strings.Cut(base, ".")
	partition, _ := strconv.ParseUint(p, 10, 32)
	replica, _ := strconv.ParseUint(r, 10, 64)
	return uint32(partition), ReplicaID(replica), true
}

// maxWalk limits the depth of a walk. A node creates at most four levels.
const maxWalk = 16

// quarantineWalk collects the logs and sizes in a quarantined directory.
type quarantineWalk struct {
	fs FS
	e  *QuarantineEntry
}

func (w *quarantineWalk) dir(path, rel string, depth int) error {
	names, err := listSorted(w.fs, path)
	if isMissing(err) || depth > maxWalk {
		return nil // deleted concurrently, or too deep
	}
	if err != nil {
		return err
	}

	log, isLog := w.log(rel, depth)
	for _, name := range names {
		at := w.fs.PathJoin(path, name)
		info, err := w.fs.Stat(at)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue
		case err != nil:
			return err
		case info.IsDir():
			if err := w.dir(at, rel+"/"+name, depth+1); err != nil {
				return err
			}
			continue
		}

		w.e.Files++
		w.e.Bytes += info.Size()
		if i, o, ok := parseSegmentName(name); ok && isLog {
			log.Segments++
			if log.Segments == 1 {
				log.First = i
				log.Start = o
			}
			log.Bytes += info.Size()
			log.Last = i
		}
	}

	if isLog {
		w.e.Logs = append(w.e.Logs, log)
	}
	return nil
}

// log identifies the log in a directory from its path. It reports false if the path is not that
// of a log.
func (w *quarantineWalk) log(rel string, depth int) (l QuarantinedLog, ok bool) {
	l.Dir = rel
	at := strings.LastIndexByte(rel, '/')
	if digits, is := strings.CutSuffix(rel[at+1:], resetSuffix); is && depth > 0 {
		reset, err := strconv.ParseUint(digits, 10, 64)
		if err != nil || resetName(reset) != rel[at+1:] {
			return l, false
		}
		l.Reset = reset
		rel = rel[:at]
		depth--
	}

	l.Partition, l.Replica, ok = w.replicaOf(rel, depth)
	return l, ok
}

// replicaOf returns the partition and replica that a directory's path identifies.
func (w *quarantineWalk) replicaOf(rel string, depth int) (uint32, ReplicaID, bool) {
	switch {
	case depth == 0:
		return w.e.Partition, w.e.Replica, w.e.OfReplica
	case depth == 1 && !w.e.OfReplica:
		return parseReplicaBase(rel[strings.LastIndexByte(rel, '/')+1:])
	}
	return 0, 0, false
}

// newestLogs returns one log per replica, the one whose last segment starts latest. A completed
// or abandoned replacement of the log can leave several.
func newestLogs(logs []QuarantinedLog) (kept []QuarantinedLog) {
	for _, l := range logs {
		i := slices.IndexFunc(kept, func(k QuarantinedLog) bool { return k.Partition == l.Partition && k.Replica == l.Replica })
		switch {
		case i < 0:
			kept = append(kept, l)
		case l.Last > kept[i].Last:
			kept[i] = l
		}
	}

	slices.SortFunc(kept, func(a, b QuarantinedLog) int {
		if a.Partition != b.Partition {
			return int(int64(a.Partition) - int64(b.Partition))
		}
		return strings.Compare(a.Dir, b.Dir)
	})
	return kept
}
