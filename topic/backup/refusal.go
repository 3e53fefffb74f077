package backup

import (
	"errors"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Only the last backup of a chain decides what is restored, and a stream does not tell which that
// is until it ends. A topic that the cluster refuses is therefore left out, and fails the restore
// only if no later backup drops it.

// refuse leaves t out because of err, which may be nil. It returns err instead if that is not t's
// fault, or if t is known to be in the last backup.
func (r *restore) refuse(t topicHeader, err error) error {
	if err == nil || (raftlog.OutcomeOf(err) != raftlog.OutcomeRefused && !errors.Is(err, metastore.ErrTooFewNodes)) {
		return err
	}
	if r.last != nil && r.last.has(&t) {
		return err
	}
	if r.refused == nil {
		r.refused = map[string]error{}
	}
	r.refused[t.name] = err
	return nil
}

// firstRefusal returns why a topic of the current backup is left out, or nil.
func (r *restore) firstRefusal() error {
	if len(r.refused) == 0 {
		return nil
	}
	return r.refused[slices.Min(slices.Collect(maps.Keys(r.refused)))]
}

// state warns if the restore would fail with the current backup, unless preview has checked the last.
// In a long chain it checks ever fewer backups.
func (r *restore) state() error {
	// After the eighth backup, check only the powers of two.
	if n := r.chain.archives; r.last != nil || (n > 8 && n&(n-1) != 0) {
		return nil
	}

	err := r.firstRefusal()
	if err == nil {
		err = r.checkState(r.loading, &r.chain)
	}
	if err != nil && r.loading.Err() == nil {
		r.Logger.Warn("the restore will fail unless a later backup removes the cause", zap.Int("archive", r.chain.archives), zap.Error(err))
	}
	return r.loading.Err()
}

// renamedFirst orders topics so that of two with one name, the one that the last backup must have
// gets it.
func (r *restore) renamedFirst(topics []topicHeader) []topicHeader {
	var renamed, others []topicHeader
	for _, t := range topics {
		if _, ok := r.cfg.Rename[t.name]; ok {
			renamed = append(renamed, t)
		} else {
			others = append(others, t)
		}
	}
	return append(renamed, others...)
}
