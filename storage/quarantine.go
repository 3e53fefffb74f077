package storage

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// Directories that must not be served are moved to quarantine, where only destroy.go deletes
// them:
//
//	quarantine/<name>@<incarnation>~<n>/                         a whole topic
//	quarantine/<name>@<incarnation>.<partition>.<replica>~<n>/   a single replica
//
// n counts from 1, so an incarnation can be quarantined repeatedly. The REASON file (reason.go)
// is written before the rename, so every directory has one. Quarantined files are never opened
// as a Log.
const (
	quarantineDir = "quarantine"

	// maxQuarantined is the length to which an invalid, overlong name is truncated.
	maxQuarantined = 240
)

// QuarantinedDir describes a directory in quarantine.
type QuarantinedDir struct {
	Dir    string // relative to the data directory
	From   string // former name in topics/; for a replica, with '.' in place of '/'
	Number uint64 // the number after '~' in Dir
	// Reason is why the directory was quarantined. If the REASON file is missing or corrupt,
	// Reason is zero and ReasonErr is set.
	Reason    Reason
	ReasonErr error
}

// QuarantineTopic moves a directory from topics/ to quarantine, regardless of its content. No
// log in it may be open. The move is durable on success; after an error it may or may not have
// happened. It is safe for concurrent use.
func (s *Store) QuarantineTopic(dir TopicDir, reason Reason) error {
	return s.logs.quarantine(dir.Dir, reason)
}

func (s *logSet) quarantine(rel string, reason Reason) error {
	topic, base, ok := topicOf(rel)
	if !ok || topic != rel {
		return fmt.Errorf("storage: quarantine %s: it is not a topic directory", rel)
	}
	from, err := s.path(rel)
	if err != nil {
		return err
	}

	s.topics.Lock()
	defer s.topics.Unlock()
	if l := s.openBelow(rel); l != nil {
		return fmt.Errorf("storage: quarantine %s: the log of replica %v is open", rel, l.replica)
	}

	if err := s.moveToQuarantine(from, base, reason); err != nil {
		return fmt.Errorf("storage: quarantine %s: %w", rel, err)
	}
	return nil
}

func (s *logSet) moveToQuarantine(from, base string, reason Reason) error {
	if err := reason.Kind.validate(); err != nil {
		return err
	}

	to := s.fs.PathJoin(s.root, quarantineDir)
	if err := s.fs.MkdirAll(to, dirMode); err != nil {
		return err
	}
	if err := s.nameDurable(to); err != nil {
		return err
	}

	stem := base[:min(len(base), maxQuarantined)]
	number, err := s.nextNumber(stem)
	if err != nil {
		return err
	}

	// Write the reason before the rename, so that no directory arrives in quarantine without one.
	text := encodeReason(base, reason)
	if err := fsync.ReplaceFile(s.fs, s.fs.PathJoin(from, reasonFile), text); err != nil {
		return err
	}
	if err := s.quarantined.moveIn(from, numbered(stem, number)); err != nil {
		return err
	}
	s.forgetNames(from)

	// Sync the new name first, so that a crash cannot lose both.
	if err := fsync.Dir(s.fs, to); err != nil {
		return err
	}
	return fsync.Dir(s.fs, s.fs.PathDir(from))
}

// quarantinedAs returns the names of the directories that were moved to quarantine as stem.
func (s *logSet) quarantinedAs(stem string) ([]string, error) {
	bases, err := subdirs(s.fs, s.fs.PathJoin(s.root, quarantineDir))
	return slices.DeleteFunc(bases, func(base string) bool {
		have, _, ok := parseQuarantined(base)
		return !ok || have != stem[:min(len(stem), maxQuarantined)]
	}), err
}

// replaceReason durably rewrites the REASON of the directories that were moved to quarantine as stem.
func (s *logSet) replaceReason(stem string, reason Reason) error {
	if err := reason.Kind.validate(); err != nil {
		return err
	}
	s.destroying.Lock()
	defer s.destroying.Unlock()

	bases, err := s.quarantinedAs(stem)
	for _, base := range bases {
		if err := fsync.ReplaceFile(s.fs, s.fs.PathJoin(s.root, quarantineDir, base, reasonFile), encodeReason(stem, reason)); err != nil {
			return err
		}
	}
	return err
}

// nextNumber returns an unused number that is higher than any known for stem.
func (s *logSet) nextNumber(stem string) (uint64, error) {
	names, _, err := s.quarantined.lookUp(incarnationIn(numbered(stem, 1)))
	if err != nil {
		return 0, err
	}

	var last uint64
	for _, name := range names {
		if have, n, ok := parseQuarantined(name); ok && have == stem {
			last = max(last, n)
		}
	}

	// The index may lack a directory that an operator has just copied in, which a rename must not replace.
	for number := last + 1; ; number++ {
		taken, err := exists(s.fs, s.fs.PathJoin(s.quarantined.dir, numbered(stem, number)))
		if err != nil || !taken {
			return number, err
		}
	}
}

// numbered is the inverse of parseQuarantined.
func numbered(stem string, number uint64) string { return stem + "~" + strconv.FormatUint(number, 10) }

func parseQuarantined(name string) (stem string, number uint64, ok bool) {
	i := strings.LastIndexByte(name, '~')
	if i < 0 {
		return "", 0, false
	}
	number, err := strconv.ParseUint(name[i+1:], 10, 64)
	return name[:i], number, err == nil
}

// Quarantined lists the directories in quarantine, sorted by name. It is safe for concurrent
// use.
func (s *Store) Quarantined() ([]QuarantinedDir, error) {
	defer s.logs.quarantined.expire() // so that a deletion finds whatever the caller has seen
	return listQuarantined(s.logs.fs, s.logs.root)
}

// QuarantinedOf is Quarantined for the directories of one topic incarnation. Its cost does not depend
// on the others. In a large quarantine, it may omit a directory that was copied in by hand after
// the last call of Quarantined.
func (s *Store) QuarantinedOf(inc Incarnation) ([]QuarantinedDir, error) {
	bases, _, err := s.logs.quarantinedOf(inc)
	var dirs []QuarantinedDir
	for _, base := range bases {
		dirs = append(dirs, readQuarantined(s.logs.fs, s.logs.root, base))
	}
	return dirs, err
}

// quarantinedOf returns the sorted names of an incarnation's directories, and whether the quarantine is empty.
func (s *logSet) quarantinedOf(inc Incarnation) (bases []string, empty bool, err error) {
	names, empty, err := s.quarantined.lookUp(inc)
	if err != nil {
		return nil, false, fmt.Errorf("storage: list %s: %w", s.quarantined.dir, err)
	}

	names = slices.DeleteFunc(names, func(name string) bool {
		_, ok := parseQuarantinedName(name)
		return !ok
	})
	bases, err = dirsAmong(s.fs, s.quarantined.dir, names)
	return bases, empty, err
}

func listQuarantined(fsys FS, root string) ([]QuarantinedDir, error) {
	names, err := subdirs(fsys, fsys.PathJoin(root, quarantineDir))
	if err != nil {
		return nil, err
	}
	var dirs []QuarantinedDir
	for _, name := range names {
		if _, _, ok := parseQuarantined(name); ok {
			dirs = append(dirs, readQuarantined(fsys, root, name))
		}
	}
	return dirs, nil
}

// readQuarantined reads a directory's name and reason. base must be valid for parseQuarantined.
func readQuarantined(fsys FS, root, base string) QuarantinedDir {
	d := QuarantinedDir{Dir: quarantineDir + "/" + base}
	d.From, d.Number, _ = parseQuarantined(base)

	text, err := readSmall(fsys, fsys.PathJoin(root, quarantineDir, base, reasonFile), maxSealedText)
	var from string
	if err == nil {
		from, d.Reason, err = decodeReason(text)
	}
	d.ReasonErr = err
	if err == nil {
		d.From = from
	}
	return d
}
