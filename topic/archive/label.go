package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/setting"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/backup"
)

// An unmounted directory, a mistyped prefix and a new store all look empty. A label tells the last from the others,
// and says whose the store is.

// ErrLabel reports a store that has the label of another cluster, or lacks one that is needed; see [Init]. The
// outcome is Refused.
var ErrLabel = raftlog.Refused(errors.New("archive: the store lacks this cluster's label"))

func foreignLabel(label, cluster string) error {
	return fmt.Errorf("%w: it is for cluster %.100q, so give %q a location of its own", ErrLabel, label, cluster)
}

func missingLabel(cluster string) error {
	return fmt.Errorf("%w, and has no history of it: check the location and its mount; only if the store is new, run "+
		"`stele archive init -store LOCATION -cluster %s`", ErrLabel, cluster)
}

// Init labels a store as that of the cluster with a name. [RestoreAuto] lets a cluster start empty only at a store
// with its label, and no other cluster begins a history there. Init needs no cluster. Repeating it changes nothing.
//
// Call it once, when the store is set up, and not at each start: it cannot tell a new location from a mistyped one.
// The directory of a [Dir] must exist, so one below a mount point is never labeled while it is not mounted. If root
// calls Init, the new files go to the directory's owner.
//
// Release 0.4.0 wrote to a bucket's root, whatever the URL's path. Init refuses an empty path if it finds histories
// there. With credentials that are limited to the path, it relies on the caller that none is this cluster's.
//
// It returns ErrLabel if the store has the label of another cluster, or only the histories of others. Other errors
// include ErrUnsafeStore and those of [Histories].
func Init(ctx context.Context, store Store, cluster string) error {
	c, err := newClient(store, readPatience)
	if err != nil {
		return err
	}
	if storage.ValidateName(cluster) != nil {
		return &stele.InvalidError{Field: "cluster", Value: fmt.Sprintf("%.100q", cluster), Allowed: "the name of a cluster"}
	}
	if d, ok := store.(*dir); ok {
		if _, err := os.Stat(d.root); err != nil {
			return raftlog.Refused(fmt.Errorf("archive: mount the directory, or create it if it is new: %w", err))
		}
	}

	label, err := c.label(ctx)
	if err == nil && label == "" {
		label, err = c.labelNew(ctx, cluster)
	}
	if err == nil && label != cluster {
		return foreignLabel(label, cluster)
	}

	if d, ok := store.(*dir); ok && err == nil {
		return d.leaveToOwner()
	}
	return err
}

// labelNew labels a store for a cluster, and returns the label that it then has.
func (c *client) labelNew(ctx context.Context, cluster string) (string, error) {
	s, err := c.contents(ctx)
	if err != nil {
		return "", err
	}
	if len(s.all) > 0 && len(s.current(cluster)) == 0 {
		return "", fmt.Errorf("%w, and has only %s: give %q a location of its own", ErrLabel, describe(s.all), cluster)
	}

	if err := c.probe(ctx); err != nil {
		return "", err
	}
	if err := c.writeLabel(ctx, cluster); err != nil {
		return "", err
	}
	return c.readLabel(ctx)
}

func (c *client) readLabel(ctx context.Context) (cluster string, err error) {
	b, err := c.get(ctx, labelKey, 0)
	if err != nil {
		return "", err
	}
	return decodeLabel(b)
}

// label returns the cluster that the store is for, or "" if its label is missing or corrupt.
func (c *client) label(ctx context.Context) (string, error) {
	cluster, err := c.readLabel(ctx)
	if isDamage(err) {
		return "", nil
	}
	return cluster, err
}

// writeLabel creates the label, unless there is an intact one.
func (c *client) writeLabel(ctx context.Context, cluster string) error {
	_, err := c.readLabel(ctx)
	return c.mend(ctx, labelKey, encodeLabel(cluster), err)
}

// mend writes an object if reading it has failed with an error that shows damage. Otherwise it returns that error.
func (c *client) mend(ctx context.Context, key string, data []byte, read error) error {
	switch {
	case errors.Is(read, backup.ErrCorrupt):
		if err := c.delete(ctx, key); err != nil {
			return err
		}
	case !errors.Is(read, fs.ErrNotExist):
		return read
	}
	return c.ensure(ctx, key, data)
}

func (m member) cluster() string { return m.node.Internals().Status().Cluster }

// labeledKey is a cluster-wide setting that RestoreAuto sets to "1". Older releases ignore it.
const labeledKey = "_stele.archive.labeled"

func (m member) requiresLabel() bool {
	_, set, _ := m.Meta.Setting(labeledKey) // without its metadata, a node archives nothing
	return set
}

// requireLabel makes the cluster refuse stores that have neither its label nor its history.
func (m member) requireLabel(ctx context.Context) error {
	if m.requiresLabel() {
		return nil
	}
	return setting.Set(ctx, m.Meta, labeledKey, "1")
}

// admit returns ErrLabel if the cluster must not write to a store. No label stops a history that is already there,
// so a wrong one cannot end the archive of a running cluster.
func (m member) admit(ctx context.Context, c *client) error {
	label, err := c.label(ctx)
	if err != nil || label == m.cluster() || (label == "" && !m.requiresLabel()) {
		return err
	}

	s, err := m.local.State()
	if err != nil {
		return err
	}
	if s.Number > 0 && c.has(ctx, pointsOf(s.History).manifest(s.Number)) == nil {
		return nil
	}

	// Without the last point, any other will do. An unlabeled store may also have only the history that the cluster
	// continues.
	own := []string{s.History}
	refusal := foreignLabel(label, m.cluster())
	if label == "" {
		own = append(own, s.Parent)
		refusal = missingLabel(m.cluster())
	}

	for _, history := range own {
		if history == "" {
			continue
		}
		points, err := c.numbers(ctx, pointsOf(history))
		if err != nil || len(points) > 0 {
			return err
		}
	}
	return refusal
}

// probe checks that the cluster may write to the store, and that this is safe. It creates nothing in one that it may
// not use, such as a directory that is not mounted.
func (a *archiver) probe(ctx context.Context) error {
	if err := a.admit(ctx, a.store); err != nil {
		return err
	}
	return a.store.probe(ctx)
}
