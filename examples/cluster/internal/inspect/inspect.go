// Package inspect verifies and compares the data directories of stopped nodes.
package inspect

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/stelelog/stele/storage"
)

// Inspection holds the results of inspect.
type Inspection struct {
	Directories []*directory  `json:"directories"`
	Compared    []*comparison `json:"compared,omitempty"` // of several directories
	Damaged     bool          `json:"damaged"`            // corruption was found, or replicas differ
	Unread      bool          `json:"unread"`             // something could not be read
}

// directory is what one node's directory holds.
type directory struct {
	Dir         string       `json:"dir"`
	Identity    *identity    `json:"identity,omitempty"`
	Tables      []table      `json:"tables"`
	Journal     []journal    `json:"journal"`
	Groups      []*group     `json:"groups"`
	Topics      []topicDir   `json:"topics"`
	Quarantined []quarantine `json:"quarantined"`
	Damage      []string     `json:"damage"`                // each corruption and its location
	CannotRead  []string     `json:"cannot_read,omitempty"` // what could not be read, and why; this is not corruption
}

type identity struct {
	Name      string `json:"name"`
	Cluster   string `json:"cluster"`
	ClusterID string `json:"cluster_id"`
	Node      uint64 `json:"node"` // 0: not part of a cluster yet
	Nonce     string `json:"nonce"`
	Epoch     uint64 `json:"recovery_epoch"`
	Recovery  string `json:"recovery,omitempty"` // the action that a pending recovery needs, if any
}

// table is a copy of the checkpoint table.
type table struct {
	File       string `json:"file"`
	Generation uint64 `json:"generation"`     // of the journal, where replay begins
	Torn       string `json:"torn,omitempty"` // why this copy is incomplete; the other one is then used
}

// journal is a file of the journal.
type journal struct {
	File       string `json:"file"`
	Bytes      int64  `json:"bytes"`
	Generation uint64 `json:"generation"` // 0: it is free
}

type topicDir struct {
	Dir         string `json:"dir"`
	Name        string `json:"name"`
	Incarnation string `json:"incarnation"`
}

type quarantine struct {
	Dir    string `json:"dir"`
	Kind   string `json:"kind"`
	Reason string `json:"reason"`
}

// group is a replica of a raft group.
type group struct {
	Topic       string    `json:"topic,omitempty"` // empty: the metadata
	Partition   uint32    `json:"partition"`
	Incarnation string    `json:"incarnation,omitempty"`
	Group       uint64    `json:"group"`
	Replica     uint64    `json:"replica"`
	Dir         string    `json:"dir"`
	SetAside    bool      `json:"set_aside,omitempty"` // detached, because its topic was deleted, it moved, or a forced recovery excluded it
	Segments    []segment `json:"segments"`

	Term   uint64 `json:"term"`
	Commit uint64 `json:"commit"` // index of the last entry that this replica knows to be committed

	// Entries counts the entries up to Commit. The last JournalOnly of them are missing from
	// the log's files or incomplete there, as after a crash; the node would rewrite them from
	// the journal. Unjudged counts those whose result cannot be recomputed because the log's
	// first entries were trimmed; their records are not counted. Tail counts the journal's
	// entries after Commit, which are durable here but not known to be committed, and
	// TailRecords their records.
	Entries     uint64 `json:"entries"`
	JournalOnly uint64 `json:"journal_only_entries"`
	Unjudged    uint64 `json:"unjudged_entries,omitempty"`
	Tail        uint64 `json:"tail_entries"`
	TailRecords uint64 `json:"tail_records"`

	// In a compacted log, the records below CompactedBelow are those kept by the pass that
	// began at entry Compaction.
	Compaction     uint64 `json:"compaction_entry,omitempty"`
	CompactedBelow int64  `json:"compacted_below,omitempty"`

	// The committed records have the offsets [Start, HighWatermark). Those below Proven are in
	// files that the checkpoint table records as synced.
	Start         int64  `json:"start_offset"`
	Proven        int64  `json:"proven_offset"`
	HighWatermark int64  `json:"high_watermark"`
	Records       uint64 `json:"records"`
	SHA256        string `json:"sha256"`          // of the records in order: see recordHash
	Broken        string `json:"error,omitempty"` // why it was not read to its end

	states []recordState // after each entry with records, for comparisons
}

// segment is a file of a log.
type segment struct {
	File  string `json:"file"`
	Bytes int64  `json:"bytes"`
}

// recordState is the hash of all records below an offset.
type recordState struct {
	next int64
	sum  digest
}

// Name returns a readable name of the group.
func (g *group) Name() string {
	if g.Topic == "" {
		return "metadata"
	}
	return fmt.Sprintf("%s/%d", g.Topic, g.Partition)
}

// Dir reads one directory as far as it can be read.
func Dir(dir string) *directory {
	d := &directory{Dir: dir, Groups: []*group{}, Topics: []topicDir{}, Quarantined: []quarantine{}, Damage: []string{}}
	if err := IsNodeDir(dir); err != nil {
		d.unread(err)
		return d
	}
	unlock, err := LockStopped(dir)
	if err != nil {
		d.unread(err)
		return d
	}
	defer unlock()
	off, err := storage.ReadOffline(storage.DiskFS(), dir)
	if err != nil {
		d.note(err)
		return d
	}
	id := off.Identity
	d.Identity = &identity{id.Name, id.Cluster, id.ClusterID.String(), uint64(id.Node), id.Nonce.String(), id.Epoch, ""}
	if err := id.Unfinished(dir); err != nil {
		d.Identity.Recovery = err.Error()
	} else if id.Fenced != 0 {
		d.Identity.Recovery = fmt.Sprintf("its node was fenced: the cluster continued without it in recovery epoch %d", id.Fenced)
	}
	for _, t := range off.Tables {
		line := table{File: t.Path, Generation: t.Generation}
		if t.Err != nil {
			line.Torn = t.Err.Error()
		}
		d.Tables = append(d.Tables, line)
	}
	for _, f := range off.Journal {
		d.Journal = append(d.Journal, journal{f.Path, f.Bytes, f.Generation})
	}
	for _, t := range off.TopicDirs {
		d.Topics = append(d.Topics, topicDir{t.Dir, t.Name, t.Incarnation.String()})
		d.note(t.Foreign)
	}
	for _, q := range off.Quarantined {
		d.Quarantined = append(d.Quarantined, quarantine{q.Dir, string(q.Reason.Kind), q.Reason.Text})
	}
	for _, st := range off.Replicas {
		g, err := inspectGroup(off, st)
		if err != nil {
			g.Broken = err.Error()
		}
		d.note(err)
		d.note(off.SideFiles(st.Replica))
		g.Segments = filesOf(filepath.Join(dir, filepath.FromSlash(st.Dir)))
		d.Groups = append(d.Groups, g)
	}
	return d
}

// note records an error, if any, once. It counts as corruption unless the data was unreadable
// or is from a newer release.
func (d *directory) note(err error) {
	var newer *storage.FormatError
	switch {
	case err == nil:
	case errors.Is(err, fs.ErrPermission), errors.As(err, &newer):
		d.unread(err)
	case !slices.Contains(d.Damage, err.Error()):
		d.Damage = append(d.Damage, err.Error())
	}
}

// unread records, once, that something could not be read.
func (d *directory) unread(err error) {
	if !slices.Contains(d.CannotRead, err.Error()) {
		d.CannotRead = append(d.CannotRead, err.Error())
	}
}

// IsNodeDir returns an error unless a path is a node's data directory. A directory with any of
// the files that every node has counts as one that has lost the others.
func IsNodeDir(dir string) error {
	if _, err := os.ReadDir(dir); err != nil {
		return err
	}
	for _, name := range []string{"FORMAT", "IDENTITY", "journal"} {
		if _, err := os.Lstat(filepath.Join(dir, name)); err == nil {
			return nil
		}
	}
	return fmt.Errorf("%s is not a node's directory: it has no FORMAT, IDENTITY and journal", dir)
}

// LockStopped locks a directory, so that its node cannot start. It fails if the node is
// running, and creates no lock file.
func LockStopped(dir string) (unlock func(), err error) {
	disk, name := storage.DiskFS(), filepath.Join(dir, "LOCK")
	if _, err := disk.Stat(name); err != nil {
		return func() {}, nil // perhaps a copy; reading it reports what is missing
	}
	lock, err := disk.Lock(name)
	switch {
	case errors.Is(err, syscall.EWOULDBLOCK):
		return nil, fmt.Errorf("%s: %w: stop its node first", dir, storage.ErrLocked)
	case err != nil:
		return func() {}, nil // read-only, most likely
	}
	return func() { _ = lock.Close() }, nil
}

// filesOf lists the files of a log, which are in a subdirectory if it was copied from another
// node. Read errors are reported elsewhere.
func filesOf(dir string) []segment {
	files := []segment{}
	_ = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil
		}
		if info, err := e.Info(); err == nil {
			name, _ := filepath.Rel(dir, path)
			files = append(files, segment{filepath.ToSlash(name), info.Size()})
		}
		return nil
	})
	return files
}
