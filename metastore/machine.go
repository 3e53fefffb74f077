package metastore

import (
	"fmt"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
)

// machine is the metadata state machine. It writes entries to the database in batches and keeps
// the catalog up to date.
//
// Until it fails, at and catalog match the database's latest batch, at never decreases, and
// every entry after the initial configuration is applied exactly once, in order.
type machine struct {
	db     *database   // nil in a mirror
	newest CommandType // newest type that this node applies
	log    *zap.Logger
	watch  func(raftlog.Index, uint64, error) // test hook; may be nil

	// hashes is notified of hashState and stateAgreed commands.
	hashes *hashes

	// trim trims the raft log up to a durably applied index. It is called each time the log has
	// grown by trimEvery bytes. It may be nil.
	trim      func(durable raftlog.Index) error
	trimEvery int64
	grown     int64 // bytes since the last trim; used only by the apply goroutine

	mu struct {
		sync.Mutex
		at         applied // zero if the state is empty
		catalog    *catalog
		changeLog  changeLog
		changes    uint64        // number of catalog changes, excluding heartbeats
		changedAt  raftlog.Index // of the last such change, or later
		departures uint64        // number of changes to any member's decommission state
		progress   notify.Signal // broadcast when at advances
		changed    notify.Signal // broadcast when changes increases
		watched    topicWatches
		err        error // why the machine stopped
	}
}

// openMachine loads the state machine from db.
func openMachine(db *database, newest CommandType, log *zap.Logger) (*machine, error) {
	m := &machine{db: db, newest: newest, log: log}
	var at applied
	var c *catalog
	err := db.run(func() (err error) {
		at, c, err = loadState(db.newest(), newest)
		return err
	})
	if err != nil {
		return nil, err
	}

	m.mu.at = at
	m.mu.catalog = c
	m.mu.changedAt = at.Index
	m.mu.changeLog.restart(at.Index)
	return m, nil
}

// loadState reads the applied state and the catalog from v. newest is the newest supported
// command type.
func loadState(v view, newest CommandType) (applied, *catalog, error) {
	if err := checkReadable(v, newest); err != nil {
		return applied{}, nil, err
	}

	t := newTx(v)
	at, _ := t.applied()
	if t.err != nil {
		return at, nil, t.err
	}

	c, err := loadCatalog(v)
	return at, c, err
}

// checkReadable returns a *NewerStateError if the state may contain data from command types
// above newest.
func checkReadable(v view, newest CommandType) error {
	t := newTx(v)
	if _, ok := t.applied(); ok {
		f := t.format()
		if t.err == nil {
			if err := f.check(newest); err != nil {
				return err
			}
		}
		if k := t.cluster(); k.Version > VersionOf(newest) {
			return &NewerStateError{"cluster version", k.Version, VersionOf(newest)}
		}
	}
	return t.err
}

// seed creates the state at index 1, or checks that an existing state belongs to g's cluster.
// On a node that joined, the state stays empty until a snapshot arrives.
func (m *machine) seed(g Genesis) error {
	var err error
	switch {
	case g.joined() && m.applied().Index == 0:
		return nil
	case !g.joined():
		err = g.check()
	}
	if err != nil {
		return err
	}

	if m.applied().Index == 0 {
		err = m.step(func(t *tx) error {
			_, refusal, err := decide(t, g)
			if err == nil {
				err = refusal
			}
			return err
		}, func() error { return nil })
	}
	if err != nil {
		return err
	}

	c, err := query(m.db, func() (cluster, error) {
		t := newTx(m.db.newest())
		c := t.cluster()
		return c, t.err
	})
	// After a forced recovery the state may still be in the previous epoch. The recovery entry
	// is committed, and is applied before the store catches up.
	if err == nil && (c.ID != g.ClusterID || c.Epoch > g.epoch()) {
		err = raftlog.Refused(corrupt("metadata belongs to cluster %v epoch %d, but this node to cluster %v epoch %d",
			c.ID, c.Epoch, g.ClusterID, g.epoch()))
	}
	return err
}

// Apply implements raftlog.StateMachine. It commits the entries, the applied index and the
// configuration in one database batch, except that a hashState command ends a batch (see
// batchLen). The raft log can be behind the database, so entries that were already applied only
// get their verdict again.
//
// The verdict depends only on the entry, so it is the same on every replay. Result.Err reports
// a rejected command.
func (m *machine) Apply(entries []raftlog.Entry, results []raftlog.Result) error {
	if err := m.failure(); err != nil {
		return err
	}

	fresh := 0
	at := m.applied().Index
	for i, e := range entries {
		results[i] = raftlog.Result{Verdict: verdict(e)}
		m.grown += int64(len(e.Data)) + entryBytes
		if e.Index <= at {
			fresh = i + 1
		}
	}
	if fresh == len(entries) {
		return nil
	}

	for fresh < len(entries) {
		n := batchLen(entries[fresh:])
		if err := m.applyBatch(entries[fresh:fresh+n], results[fresh:fresh+n]); err != nil {
			m.stop(err)
			return err
		}
		fresh += n
	}
	return nil
}

// batchLen returns the number of entries in the next database batch: all of them, or up to and
// including the first hashState command.
func batchLen(entries []raftlog.Entry) int {
	for i, e := range entries {
		if isCommand(e, typeHashState) {
			return i + 1
		}
	}
	return len(entries)
}

func isCommand(e raftlog.Entry, kind CommandType) bool {
	return verdict(e) == raftlog.VerdictControl && typeOf(e.Data) == kind
}

func (m *machine) applyBatch(entries []raftlog.Entry, results []raftlog.Result) error {
	// If the database fails, the closure may outlive this call, so it gets its own slice.
	mine := make([]raftlog.Result, len(entries))
	err := m.step(func(t *tx) error {
		for i, e := range entries {
			var err error
			mine[i].Value, mine[i].Err, err = applyEntry(t, e, m.newest)
			if err != nil {
				return fmt.Errorf("metastore: apply entry %d: %w", e.Index, err)
			}
		}
		return nil
	}, func() error { return m.holdForHash(entries[len(entries)-1]) })
	if err != nil {
		return err
	}

	for i, r := range mine {
		results[i].Value = r.Value
		results[i].Err = r.Err
	}
	return m.checkAgreed(entries)
}

// holdForHash pins the state if e, the last entry of a batch, is a hashState command. It does
// so even if the command was rejected, as a corrupt state might do. It runs inside
// database.run, before the new applied index is published.
func (m *machine) holdForHash(e raftlog.Entry) error {
	if m.hashes == nil || !isCommand(e, typeHashState) {
		return nil
	}

	c, err := decodeCommand(e.Data, m.newest)
	if err == nil {
		m.hashes.begin(c.(hashState).Nonce)
	}
	return err
}

// checkAgreed processes the stateAgreed commands among entries. It returns an error if the
// local state has diverged.
func (m *machine) checkAgreed(entries []raftlog.Entry) error {
	for _, e := range entries {
		if m.hashes == nil || !isCommand(e, typeStateAgreed) {
			continue
		}

		c, err := decodeCommand(e.Data, m.newest)
		if err != nil {
			return err
		}
		a := c.(stateAgreed)
		if err := m.hashes.agree(&a); err != nil {
			return err
		}
	}
	return nil
}

// Applied implements raftlog.StateMachine. It periodically syncs the database and trims the
// raft log. A restart does not need durably applied entries, and lagging followers get a
// snapshot.
func (m *machine) Applied(raftlog.Index) {
	if m.trim == nil || m.grown < m.trimEvery {
		return
	}
	m.grown = 0

	durable := m.applied().Index
	err := m.db.sync()
	if err == nil {
		err = m.trim(durable)
	}
	if err != nil && m.failure() == nil {
		m.log.Warn("cannot trim the metadata log", zap.Error(err))
	}
}

// entryBytes is the approximate log overhead per entry.
const entryBytes = 64

// entryNormal is the kind of command entries and empty entries.
const entryNormal raftlog.EntryKind = 0

func verdict(e raftlog.Entry) raftlog.Verdict {
	switch {
	case e.Conf != nil || e.Kind != entryNormal:
		return raftlog.VerdictConfig
	case len(e.Data) == 0:
		return raftlog.VerdictEmpty
	}
	return raftlog.VerdictControl
}

// applyEntry applies one entry and advances the applied index, also for empty, rejected and
// configuration entries.
func applyEntry(t *tx, e raftlog.Entry, newest CommandType) (value any, refusal, err error) {
	at, _ := t.applied()
	if t.err != nil {
		return nil, nil, t.err
	}
	if e.Index != at.Index+1 {
		return nil, nil, corrupt("entry %d follows applied index %d", e.Index, at.Index)
	}

	if verdict(e) == raftlog.VerdictControl {
		// The leader decoded the command before proposing it, so an undecodable entry is
		// corrupt or from a newer build. Stop instead of diverging.
		c, err := decodeCommand(e.Data, newest)
		if err != nil {
			return nil, nil, err
		}
		if value, refusal, err = decide(t, c); err != nil {
			return nil, nil, err
		}
	}

	at.Index = e.Index
	at.Term = e.Term
	if e.Conf != nil {
		at.Conf = *e.Conf
	}
	t.put([]byte{tableApplied}, at.encode())
	return value, refusal, nil
}

// step runs f on the current state and commits its writes as one batch. It then calls afterWrite,
// updates the catalog and wakes waiters. Calls must not be concurrent.
func (m *machine) step(f func(*tx) error, afterWrite func() error) error {
	return m.db.run(func() error {
		t := newTx(m.db.newest())
		err := f(t)
		if err != nil {
			return err
		}
		at, _ := t.applied()
		now := t.summary() // read before the lock: Pebble may never return
		if t.err != nil {
			return t.err
		}

		if err := m.db.write(t); err != nil {
			return err
		}
		if err := afterWrite(); err != nil {
			return err
		}
		if m.watch != nil {
			m.watch(at.Index, fingerprint(m.db.newest()), checkInvariants(m.db.newest()))
		}

		m.mu.Lock()
		defer m.mu.Unlock()

		if err := m.mu.catalog.apply(t.changes, now); err != nil {
			return err
		}
		m.mu.changeLog.add(at.Index, t.changes)
		m.mu.watched.wake(t.changes)
		m.mu.departures += t.departures()
		m.publishLocked(at, t.notifies())
		return nil
	})
}

func (m *machine) publishLocked(at applied, changed bool) {
	m.mu.at = at
	m.mu.progress.Broadcast()
	if changed {
		m.mu.changes++
		m.mu.changedAt = at.Index
		m.mu.changed.Broadcast()
	}
}

// stop records the error that stops the machine.
func (m *machine) stop(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.err == nil {
		m.mu.err = err
		m.log.Error("metadata state machine stopped", zap.Error(err))
	}
}

// failure returns the error that stopped the machine, or nil.
func (m *machine) failure() error {
	if m.db == nil {
		return nil
	}
	if err := m.db.failure(); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.err
}

// applied returns the applied state of the latest batch.
func (m *machine) applied() applied {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.at
}

// read calls f with the current catalog, under the lock. f must be quick, and may retain only
// topics and the member list, which are immutable.
func (m *machine) read(f func(*catalog)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f(m.mu.catalog)
}

// progress returns the applied index and a channel that is closed when it advances.
func (m *machine) progress() (raftlog.Index, <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.at.Index, m.mu.progress.Wait()
}
