package storage

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// # Adoption
//
// A topic directory without a marker has no known owner: it may have lost the marker, be a
// partial copy, or come from another cluster. A node never opens or marks it. It quarantines it
// as unmarked (log_marker.go), and no proof can destroy it. With Adopt, an operator identifies
// such a directory while the node is stopped.
//
// Before anything changes, the operator's claim is checked against:
//
//   - The directory name, if it has the form of a topic or replica directory.
//   - The layout: one log per replica and no other directories.
//   - Every frame: its checksums, its continuity, and one distinct group per partition.
//   - The incarnation in every batch (AdoptConfig.Frame). At least one must have it.
//   - The journal, if it knows the replica: incarnation, partition, group and log end.
//
// Frames do not contain the topic name, so a lost name cannot be verified.
//
// An adopted directory stays in quarantine, as ReasonAdopted. The checks show that its entries
// were committed, but not that none is missing at the end, so it must not vote or count towards
// a quorum. An operator restores its records to a new topic. Its replica, if still assigned,
// copies its log from the other replicas.
//
// The steps, in crash-safe order:
//
//	1  sync the verified files
//	2  write REASON (in topics/, the next start quarantines it as unmarked)
//	3  rename the directory into quarantine, if necessary
//	4  write the marker atomically
//
// The marker comes last, so a directory that has it is verified and never in topics/. An
// interrupted call is repeated with the directory's current name.

// AdoptConfig identifies a directory that has no marker (INCARNATION file).
type AdoptConfig struct {
	// FS is the file system. The default is [DiskFS].
	FS FS
	// Dir is the data directory of a stopped node. It is required.
	Dir string
	// Entry is the directory to adopt, relative to Dir: quarantine/<name>~<n> or topics/<name>.
	// Copy a directory from elsewhere into quarantine/ first, under any name that ends in ~ and
	// a number. It is required.
	Entry string
	// Topic and Incarnation identify the topic that owns the data. Both are required.
	Topic       string
	Incarnation Incarnation
	// Replica and Partition identify the log if its files are directly in Entry. If Replica is
	// zero, Entry holds directories named <partition>.<replica>.
	Replica   ReplicaID
	Partition uint32
	// At is the time to record for the adoption. It is optional.
	At time.Time
	// DryRun only verifies. It writes nothing but the LOCK file.
	DryRun bool
	// Frame checks a frame against the topic's incarnation. It returns true if the frame names
	// the incarnation, false if it names none, and an error to reject the directory. It is
	// required, because storage cannot decode payloads.
	Frame func(log QuarantinedLog, f *FrameView) (confirmed bool, err error)
}

// Adopted describes the result of [Adopt].
type Adopted struct {
	// Dir is the new path, relative to the data directory. After a dry run or an I/O error it
	// is the path that the directory would get.
	Dir  string
	Logs []AdoptedLog // sorted by partition and replica
}

// AdoptedLog describes a log whose frames were all verified.
type AdoptedLog struct {
	QuarantinedLog
	Group GroupID // 0 if the log is empty
	Next  Index   // index after the last entry
	End   Offset  // offset after the last record
}

// AdoptError reports why [Adopt] rejected a directory. Nothing was changed.
type AdoptError struct {
	Dir     string // the data directory
	Entry   string
	Field   string // the AdoptConfig field or the part of Entry that was rejected
	Value   string
	Allowed string
	Err     error // underlying error; may be nil
}

func (e *AdoptError) Error() string {
	s := fmt.Sprintf("storage: adopt %q in %s: %s is %s, want %s", e.Entry, e.Dir, e.Field, e.Value, e.Allowed)
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

func (e *AdoptError) Unwrap() error { return e.Err }

// Adopt verifies an unmarked directory against cfg, moves it to quarantine if necessary, and
// writes its marker. The result is durable on success. Repeating a successful call only
// verifies the directory again.
//
// Adopt returns ErrLocked if the node is running, ErrNotQuarantined if Entry is not in
// quarantine, and an *AdoptError if verification fails. It changes nothing in these cases, or
// if Dir is not a data directory, is corrupt or needs a newer release. After an I/O error,
// repeat the call.
func Adopt(cfg AdoptConfig) (Adopted, error) {
	if cfg.FS == nil {
		cfg.FS = DiskFS()
	}

	a := &adoption{AdoptConfig: cfg}
	if err := a.validate(); err != nil {
		return Adopted{}, err
	}
	if err := readFormat(a.FS, a.Dir); err != nil { // before creating a LOCK file
		return Adopted{}, fmt.Errorf("storage: adopt in %s: %w", a.Dir, err)
	}

	lock, err := lockDir(a.FS, a.Dir)
	if err != nil {
		return Adopted{}, err
	}

	err = a.run()
	if err == nil {
		return a.done, lock.Close()
	}
	_ = lock.Close()
	return a.done, err
}

// adoption holds the state of one Adopt call.
type adoption struct {
	AdoptConfig
	journal  []ReplicaState
	rel      string // path relative to the data directory
	stem     string // name in quarantine, without the number
	misnamed bool   // the directory must be renamed
	marked   bool   // an earlier call wrote the INCARNATION file
	entry    QuarantineEntry
	done     Adopted
}

func (a *adoption) reject(field, value, allowed string, err error) error {
	return &AdoptError{
		Dir:     a.Dir,
		Entry:   a.Entry,
		Field:   field,
		Value:   value,
		Allowed: allowed,
		Err:     err,
	}
}

func (a *adoption) validate() error {
	dir, err := canonical(a.FS, a.Dir)
	if err != nil || a.Dir == "" {
		return a.reject("Dir", strconv.Quote(a.Dir), "a node's data directory", err)
	}
	a.Dir = dir

	if err := validateStoredName(a.Topic); err != nil {
		return a.reject("Topic", fmt.Sprintf("%.80q", a.Topic), "a valid topic name", err)
	}
	if a.Incarnation.IsZero() {
		return a.reject("Incarnation", "zero", "a topic incarnation ID", nil)
	}
	if a.Replica == 0 && a.Partition != 0 {
		return a.reject("Partition", strconv.FormatUint(uint64(a.Partition), 10), "0 unless Replica is set", nil)
	}
	if a.Frame == nil {
		return a.reject("Frame", "nil", "a function that checks frames", nil)
	}

	a.stem = topicBase(a.Topic, a.Incarnation)
	if a.Replica != 0 {
		a.stem = strings.ReplaceAll(ReplicaDir(a.stem, a.Partition, a.Replica), "/", ".")
	}
	return nil
}

func (a *adoption) run() error {
	off, err := ReadOffline(a.FS, a.Dir)
	if err == nil {
		err = off.Identity.Unfinished(a.Dir)
	}
	if err != nil {
		return err
	}
	a.journal = off.Replicas

	if err := a.find(); err != nil {
		return err
	}
	if err := a.readMarker(); err != nil {
		return err
	}
	if err := a.walk(); err != nil {
		return err
	}
	if err := a.verify(); err != nil {
		return err
	}

	s := newLogSet(a.FS, a.Dir, 0, 0)
	a.done.Dir = a.rel
	if a.misnamed {
		number, err := s.nextNumber(a.stem)
		if err != nil {
			return err
		}
		a.done.Dir = quarantineDir + "/" + numbered(a.stem, number)
	}

	if a.DryRun || a.marked {
		return nil
	}
	if err := a.mark(s); err != nil {
		return fmt.Errorf("storage: adopt %s in %s: %w", a.rel, a.Dir, err)
	}
	return nil
}

// find locates the directory and checks its name.
func (a *adoption) find() error {
	if base, ok := strings.CutPrefix(a.Entry, topicsDir+"/"); ok {
		return a.findTopic(base)
	}

	base, _, err := inQuarantine(a.FS, a.Dir, a.Entry)
	if err != nil {
		return err
	}
	a.rel = quarantineDir + "/" + base

	stem, _, _ := parseQuarantined(base)
	a.misnamed = stem != a.stem
	if _, ok := parseQuarantinedName(base); ok && a.misnamed {
		return a.reject("Entry", strconv.Quote(stem), strconv.Quote(a.stem)+", as given by Topic, Incarnation and Replica", nil)
	}
	return nil
}

func (a *adoption) findTopic(base string) error {
	what := "a topic directory"
	a.rel = topicsDir + "/" + base
	a.misnamed = true
	notAName := base == "" || base == "." || base == ".." || strings.ContainsAny(base, "/\\\x00")
	if notAName || strings.HasPrefix(base, tempPrefix) {
		return a.reject("Entry", strconv.Quote(a.Entry), what, nil)
	}

	info, err := a.FS.Stat(a.FS.PathJoin(a.Dir, topicsDir, base))
	if isMissing(err) || (err == nil && !info.IsDir()) {
		return a.reject("Entry", strconv.Quote(a.Entry), what, err)
	}
	if err != nil {
		return fmt.Errorf("storage: %s: %w", a.rel, err)
	}

	if a.Replica != 0 {
		return a.reject("Replica", a.Replica.String(), "0 for a directory in "+topicsDir, nil)
	}
	if _, _, ok := parseTopicBase(base); ok && base != a.stem {
		return a.reject("Entry", strconv.Quote(base), strconv.Quote(a.stem)+", as given by Topic, Incarnation and Replica", nil)
	}
	return nil
}

func (a *adoption) path(more ...string) string {
	return a.FS.PathJoin(append([]string{a.Dir, a.rel}, more...)...)
}

// readMarker rejects a directory that has a marker (INCARNATION file), unless Adopt wrote the
// same one.
func (a *adoption) readMarker() error {
	const allowed = "a directory without a marker"
	text, err := readSmall(a.FS, a.path(markerFile), maxSealedText)
	if isMissing(err) {
		return nil
	}
	if err != nil {
		return a.reject("marker", "present", allowed, err)
	}

	name, inc, err := decodeMarker(text)
	if err != nil {
		return a.reject("marker", "present", allowed, err)
	}

	why, err := readReason(a.FS, a.path())
	a.marked = err == nil && why.Kind == ReasonAdopted && name == a.Topic && inc == a.Incarnation && !a.misnamed
	if !a.marked {
		return a.reject("marker", topicBase(name, inc), allowed, nil)
	}
	return nil
}

// walk lists the logs and checks the directory layout.
func (a *adoption) walk() error {
	e := &a.entry
	e.Dir = a.rel
	e.Topic = a.Topic
	e.Incarnation = a.Incarnation
	e.OfReplica = a.Replica != 0
	e.Partition = a.Partition
	e.Replica = a.Replica

	w := quarantineWalk{fs: a.FS, e: e}
	if err := w.dir(a.path(), a.rel, 0); err != nil {
		return fmt.Errorf("storage: list %s: %w", a.rel, err)
	}

	segments := 0
	dirs := map[string]bool{a.rel: true}
	for _, l := range e.Logs {
		segments += l.Segments
		dirs[l.Dir] = true
	}
	const allowed = "logs in <partition>.<replica> directories or, if Replica is set, a single log"
	if segments == 0 {
		return a.reject("Entry", "a directory without log segments", allowed, nil)
	}

	if newest := newestLogs(e.Logs); len(newest) < len(e.Logs) {
		i := slices.IndexFunc(e.Logs, func(l QuarantinedLog) bool { return !slices.Contains(newest, l) })
		return a.reject("Entry", "a directory with several logs of one replica, including "+e.Logs[i].Dir,
			"one log per replica (move the others away)", nil)
	}

	return a.checkNoOtherDirs(a.path(), a.rel, dirs, allowed)
}

// checkNoOtherDirs rejects subdirectories that are not in dirs. They would not be verified, but could
// later be destroyed with the topic.
func (a *adoption) checkNoOtherDirs(path, rel string, dirs map[string]bool, allowed string) error {
	names, err := listSorted(a.FS, path)
	if err != nil {
		return fmt.Errorf("storage: list %s: %w", rel, err)
	}

	for _, name := range names {
		at := a.FS.PathJoin(path, name)
		below := rel + "/" + name
		info, err := a.FS.Stat(at)
		if err != nil {
			return fmt.Errorf("storage: %s: %w", below, err)
		}
		if !info.IsDir() {
			continue
		}

		if !dirs[below] {
			return a.reject("Entry", "a directory that contains "+below, allowed+", and no other directories", nil)
		}
		if err := a.checkNoOtherDirs(at, below, dirs, allowed); err != nil {
			return err
		}
	}
	return nil
}

// verify reads all logs.
func (a *adoption) verify() error {
	confirmed := false
	groups := map[uint32]GroupID{}
	slices.SortFunc(a.entry.Logs, func(l, m QuarantinedLog) int {
		return cmp.Or(cmp.Compare(l.Partition, m.Partition), strings.Compare(l.Dir, m.Dir))
	})

	for _, l := range a.entry.Logs {
		if err := a.compareJournal(&l); err != nil {
			return err
		}
		got, confirms, err := a.verifyLog(l.Partition, l.Replica)
		if err != nil {
			return err
		}
		confirmed = confirmed || confirms

		if got.Group != 0 {
			for p, g := range groups {
				if (p == l.Partition) != (g == got.Group) {
					return a.reject("group", fmt.Sprintf("%v in %s", got.Group, got.Dir),
						fmt.Sprintf("one distinct group per partition (partition %d has %v)", p, g), nil)
				}
			}
			groups[l.Partition] = got.Group
		}

		a.done.Logs = append(a.done.Logs, got)
	}

	if !confirmed {
		return a.reject("Incarnation", a.Incarnation.String(), "an incarnation confirmed by a record (none was found)", nil)
	}
	return nil
}

// compareJournal checks a log's incarnation and partition against the journal.
func (a *adoption) compareJournal(l *QuarantinedLog) error {
	for i := range a.journal {
		st := &a.journal[i]
		if st.Replica != l.Replica {
			continue
		}

		inc, hasIncarnation := st.Incarnation()
		partition, hasPartition := st.Partition()
		if !hasIncarnation || !hasPartition || inc != a.Incarnation || partition != l.Partition {
			return a.reject("Replica", l.Replica.String()+" of partition "+strconv.FormatUint(uint64(l.Partition), 10),
				"the topic and partition in the journal ("+st.Dir+")", nil)
		}
	}
	return nil
}

// verifyLog reads and verifies the whole log of a replica.
func (a *adoption) verifyLog(partition uint32, replica ReplicaID) (got AdoptedLog, confirmed bool, err error) {
	r, err := openQuarantinedLog(a.FS, a.Dir, a.entry, partition, replica, a.journal)
	if err != nil {
		return got, false, err
	}
	defer r.Close()

	journalGroup := r.group // the group in the journal, or 0
	r.group = 0
	for {
		f, err := r.Read()
		var damage *DamageError
		switch {
		case err == io.EOF:
			return AdoptedLog{QuarantinedLog: r.Log(), Group: r.Group(), Next: r.Next(), End: r.Offset()}, confirmed, nil
		case errors.As(err, &damage) && damage.Err == nil: // corruption, not an I/O error
			return got, false, a.reject("log", fmt.Sprintf("corrupt at entry %d", r.Next()), "an intact log", err)
		case err != nil:
			return got, false, err
		case journalGroup != 0 && r.Group() != journalGroup:
			return got, false, a.reject("group", fmt.Sprintf("%v in %s", r.Group(), r.Log().Dir), fmt.Sprintf("%v, the journal's group for %v",
				journalGroup, replica), nil)
		}

		confirms, err := a.Frame(r.Log(), &f)
		if err != nil {
			return got, false, a.reject("log", fmt.Sprintf("%s at entry %d", r.Log().Dir, f.Index),
				"a log of incarnation "+a.Incarnation.String(), err)
		}
		confirmed = confirmed || confirms
	}
}

// mark syncs the directory's files, writes its REASON file, moves it to quarantine and writes
// its INCARNATION file. That order is safe across crashes.
func (a *adoption) mark(s *logSet) error {
	if err := s.syncBelow(a.path()); err != nil {
		return err
	}

	why := Reason{
		Kind: ReasonAdopted,
		Text: "an operator assigned it to the topic " + a.Topic + ", which its contents do not contradict; " +
			"it was named " + a.rel + " and had no marker",
		At: a.At,
	}
	if before, err := readReason(a.FS, a.path()); err == nil && before.Kind == ReasonAdopted {
		why.Text = before.Text // from an interrupted call
	}

	if a.misnamed {
		if err := s.moveToQuarantine(a.path(), a.stem, why); err != nil {
			return err
		}
		a.rel = a.done.Dir
	} else if err := fsync.ReplaceFile(a.FS, a.path(reasonFile), encodeReason(a.stem, why)); err != nil {
		return err
	}

	return fsync.ReplaceFile(a.FS, a.path(markerFile), encodeMarker(a.Topic, a.Incarnation))
}
