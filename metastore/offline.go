package metastore

import (
	"errors"
	"fmt"
	"iter"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/raftlog"
)

// Offline is the metadata of a stopped node: its database with all later log entries applied,
// whether committed or not.
type Offline struct {
	// Applied is the database's applied index, or 0 if it is empty.
	Applied raftlog.Index
	// The remaining fields are as of the last log entry.
	ClusterID raftlog.ClusterID
	Epoch     uint64
	Plan      [16]byte // ID of the recovery plan that started Epoch
	Members   []Member // sorted by node ID
	Topics    []Topic  // sorted by name
	// Diverged is non-nil if the state was found to be corrupt and cannot be opened. All other
	// fields are then zero.
	Diverged *StateDivergedError
}

// OfflineConfig locates the metadata of a stopped node. All fields except Reset and Genesis are
// required.
type OfflineConfig struct {
	FS  vfs.FS
	Dir string // database directory
	// Reset is the ID of the last reset of the replica's log, or 0.
	Reset uint64
	// Genesis is the initial state if the database is empty, as on a node that stopped right
	// after cluster bootstrap.
	Genesis Genesis
	// Log yields the log entries after an index in order, including those not known to be
	// committed. conf is the configuration at that index. See raftlog.EntriesAbove.
	Log func(above raftlog.Index, conf raftlog.ConfState) iter.Seq2[raftlog.Entry, error]
}

// ReadOffline reads the metadata of a stopped node without changing it. The caller must have
// locked the node's directory. A diverged state is reported in Offline.Diverged.
//
// Errors: *NewerStateError, corruption errors, and those of config.Log.
func ReadOffline(config OfflineConfig) (*Offline, error) {
	if there, err := isDatabase(config.FS, config.Dir); err != nil || !there {
		return offlineOver(config, emptyView{}, err)
	}

	d := newDatabase(config.FS, zap.NewNop(), nil)
	o, err := query(d, func() (_ *Offline, err error) {
		if err := engineOf(d).open(config.Dir, &pebble.Options{ReadOnly: true, MaxOpenFiles: 64}); err != nil {
			return nil, err
		}
		if err := d.checkNotDiverged(); err != nil {
			if o := new(Offline); errors.As(err, &o.Diverged) {
				return o, nil
			}
			return nil, err
		}

		generation, err := generationOf(d, config.Reset)
		if err != nil {
			return nil, err
		}
		return offlineOver(config, stateView{engineOf(d), generation}, nil)
	})
	return o, errors.Join(err, d.close())
}

// isDatabase reports whether dir exists and is not empty.
func isDatabase(fs vfs.FS, dir string) (bool, error) {
	if _, err := fs.Stat(fs.PathDir(dir)); err != nil {
		return false, nil // the parent is missing too
	}
	if _, err := fs.Stat(dir); err != nil {
		return false, nil
	}
	names, err := fs.List(dir)
	return len(names) > 0, err
}

// emptyView is the state of a database that does not exist.
type emptyView struct{}

func (emptyView) get([]byte) ([]byte, error)                       { return nil, nil }
func (emptyView) scan([]byte, func(key, value []byte) error) error { return nil }

// generationOf returns which copy of the state Open would use: the current one, or a received
// snapshot whose installation a crash interrupted.
func generationOf(d *database, reset uint64) (uint32, error) {
	if err := d.readGeneration(); err != nil {
		return 0, err
	}

	v, err := getPebble(engineOf(d), []byte(markKey))
	if err != nil || v == nil {
		return d.generation(), err
	}
	m, err := decodeMark(v)
	if err == nil && m.switches(d.generation(), reset) {
		return m.generation, nil
	}
	return d.generation(), err
}

// offlineOver applies the log on top of base.
func offlineOver(config OfflineConfig, base view, err error) (*Offline, error) {
	if err != nil {
		return nil, err
	}
	// This only rejects a newer or corrupt state, before anything is replayed onto it.
	if _, _, err := loadState(base, NewestCommand); err != nil {
		return nil, err
	}

	t := newTx(base)
	at, begun := t.applied()
	o := &Offline{Applied: at.Index}
	if !begun && !config.Genesis.joined() {
		if _, refusal, err := decide(t, config.Genesis); err != nil || refusal != nil {
			return nil, errors.Join(err, refusal)
		}
		at, begun = t.applied()
	}
	if !begun {
		return o, t.err
	}

	for e, err := range config.Log(at.Index, at.Conf) {
		if err == nil {
			_, _, err = applyEntry(t, e, NewestCommand)
		}
		if err != nil {
			return nil, fmt.Errorf("metastore: entry %d of the log: %w", e.Index, err)
		}
	}

	c, err := loadCatalog(t)
	if err != nil {
		return nil, err
	}
	o.ClusterID = c.cluster.ID
	o.Epoch = c.cluster.Epoch
	o.Members = c.members
	// Recoveries are sorted by epoch, so the last plan started the current one.
	for _, r := range c.recoveries {
		o.Plan = r.Plan
	}
	for _, topic := range c.sorted() {
		o.Topics = append(o.Topics, *topic)
	}
	return o, nil
}
