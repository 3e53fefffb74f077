package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/raftlog"
)

// ErrHistoryNeeded refuses to delete a history that is, or may be, the current one of a cluster. The outcome is Refused.
var ErrHistoryNeeded = raftlog.Refused(errors.New("archive: the history is still needed"))

// quietFor is how long a history that nothing has replaced must have had no point before it is deleted. A cluster
// that shares its store writes one every minute.
const quietFor = 10 * time.Minute

// replacedFor is how long a history must have been replaced before it is deleted. If its cluster is alive after
// all, that notices within a minute, and voids the replacement with a point.
const replacedFor = 2 * time.Minute

// DeleteConfig configures [DeleteHistory].
type DeleteConfig struct {
	// DryRun only checks that the history can be deleted.
	DryRun bool
}

// DeleteHistory permanently deletes an old history from the store that node archives to, and returns what it was.
// If it fails midway, the history can no longer be restored, and the call can be repeated.
//
// It returns ErrHistoryNeeded for the cluster's own history, and for any while that has no point. So it does for one
// that keeps an older one from counting as current, and for one that another cluster may still need: unless it was
// replaced two minutes ago, it must have had no point for ten, and be of this cluster or in a store with this cluster's label.
// Other errors are ErrNoPoint if there is no such history, ErrOff and *stele.MemberOnlyError.
func DeleteHistory(ctx context.Context, node *stele.Node, history string, cfg DeleteConfig) (_ History, err error) {
	m, err := connect(ctx, node, "archive.DeleteHistory")
	if err != nil {
		return History{}, err
	}

	ctx, end := node.Internals().Bind(ctx)
	defer end(&err)

	writer, ok := m.local.Writer().(candidate)
	if !ok {
		return History{}, ErrOff
	}

	c := writer.store
	s, err := c.contents(ctx)
	if err != nil {
		return History{}, err
	}
	state, err := m.current(ctx)
	if err != nil {
		return History{}, err
	}

	if !slices.Contains(s.names, history) {
		return History{}, fmt.Errorf("%w: the store has no history %.100q", ErrNoPoint, history)
	}

	// A history without points has only its name.
	h, _ := s.named(history)
	h.Name = history
	if err := s.checkUnneeded(h, m.cluster(), state.History, m.Time.Now()); err != nil || cfg.DryRun {
		return h, err
	}
	return h, c.deleteHistory(ctx, h)
}

// checkUnneeded returns ErrHistoryNeeded unless a cluster whose history is own may delete h.
func (s contents) checkUnneeded(h History, cluster, own string, now time.Time) error {
	_, written := s.named(own)
	switch {
	case h.Name == own:
		return fmt.Errorf("%w: %s is this cluster's", ErrHistoryNeeded, h.Name)
	case !written:
		// Until then, h may be the only one that can be restored.
		return fmt.Errorf("%w: the store has no point of this cluster yet", ErrHistoryNeeded)
	case h.ReplacedBy != "":
		if next, _ := s.named(h.ReplacedBy); now.Sub(next.First.Time).Abs() < replacedFor {
			return fmt.Errorf("%w: %s has only just been replaced, and its cluster may be alive; wait for %v", ErrHistoryNeeded, h.Name, replacedFor)
		}
	case !h.mayBeOf(cluster) && s.label != cluster:
		return fmt.Errorf("%w: %s is the last of cluster %.100q; if the store is now for %s, label it with `stele archive init`",
			ErrHistoryNeeded, h.Name, h.Cluster, cluster)
	case now.Sub(h.Last.Time).Abs() < quietFor:
		return fmt.Errorf("%w: another cluster may still write %s; stop that, and wait for %v", ErrHistoryNeeded, h.Name, quietFor)
	}

	for _, older := range s.all {
		if older.ReplacedBy == h.Name && older.Name != own {
			return fmt.Errorf("%w: without %s, the older %s would count as current, so delete that first", ErrHistoryNeeded, h.Name, older.Name)
		}
	}
	return nil
}

// deleteHistory keeps what describes the history until the end. A repeated call therefore comes to the same decision.
func (c *client) deleteHistory(ctx context.Context, h History) error {
	final := []string{basesOf(h.Name).manifest(h.end), pointsOf(h.Name).manifest(h.end), originKey(h.Name), markersPrefix + h.Name}

	names, err := c.list(ctx, h.Name+"/")
	if err != nil {
		return err
	}

	deletions, deleting := errgroup.WithContext(ctx)
	deletions.SetLimit(manifestsAtOnce)
	for _, name := range names {
		key := h.Name + "/" + name
		if !slices.Contains(final, key) && deleting.Err() == nil {
			deletions.Go(func() error { return c.delete(deleting, key) })
		}
	}
	if err := errors.Join(deletions.Wait(), ctx.Err()); err != nil {
		return raftlog.Unknown(fmt.Errorf("archive: history %s is partly deleted; repeat the call: %w", h.Name, err))
	}

	for _, key := range final {
		if err := c.delete(ctx, key); err != nil {
			return raftlog.Unknown(err)
		}
	}

	// Unlike a bucket, a directory keeps empty folders.
	if d, ok := c.store.(*dir); ok {
		d.prune(h.Name)
	}
	return nil
}
