package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/feature/backup/archiving"
)

// Release 0.4.0 ignored the path of a bucket's URL, so the histories that it wrote for such a URL are at the
// bucket's root, possibly among those of other clusters. A cluster continues its own history there. A restore
// cannot tell whose they are, so it neither uses them nor calls the store empty.
//
// Credentials are often limited to the path. The store then counts as empty, but whatever acts on that says that the
// root may have more: errors, the command that labels the store, and a history that begins without a label.

// A belowRoot is the store that package cloudstore opens for a URL with a path.
type belowRoot interface {
	// BucketRoot returns the store that the URL names without its path, and that URL without its parameters.
	BucketRoot() (store Store, location string)
}

// root returns a client of the bucket's root and its location, or nil if the store is not below one.
func (c *client) root() (*client, string) {
	below, ok := c.store.(belowRoot)
	if !ok {
		return nil, ""
	}
	root := *c
	store, location := below.BucketRoot()
	root.store = store
	return &root, redact(location)
}

// checkRoot returns ErrNoPoint if the bucket's root has histories. Callers have found none below it. If the
// credentials do not allow the search, denied says so, and matches fs.ErrPermission.
func (c *client) checkRoot(ctx context.Context) (denied, _ error) {
	root, location := c.root()
	if root == nil {
		return nil, nil
	}

	names, err := root.unlessDenied().historyNames(ctx)
	switch {
	case errors.Is(err, fs.ErrPermission):
		return rootDenied(location), nil
	case err != nil:
		return nil, rootError(location, err)
	case len(names) == 0:
		return nil, nil
	}
	return nil, fmt.Errorf("%w below the URL's path, but %s has history %.100s, as release 0.4.0 ignored the path; if it is this cluster's, "+
		"use that URL with the same parameters, and otherwise give the path as ?prefix=PATH/", ErrNoPoint, location, names[len(names)-1])
}

// rootError explains a failure to read the bucket's root.
func rootError(location string, err error) error {
	return fmt.Errorf("archive: look for histories at %s, where release 0.4.0 wrote them; "+
		"to skip that, give the URL's path as ?prefix=PATH/: %w", location, err)
}

// rootDenied says what credentials that are limited to the path may hide.
func rootDenied(location string) error {
	return fmt.Errorf("%w at %s, where release 0.4.0 wrote its archives; if this cluster has one there, "+
		"use that URL and credentials that allow it", fs.ErrPermission, location)
}

// withDenial adds the first result of checkRoot, which may be nil, to an error about a store without points.
func withDenial(err, denied error) error {
	if denied == nil {
		return err
	}
	return fmt.Errorf("%w; also, %w", err, denied)
}

// historiesAtRoot returns the histories at the bucket's root, if there is one and it can be listed. denied is as
// for checkRoot, but nil if the store has a label, with which an operator has declared it new.
func (c *client) historiesAtRoot(ctx context.Context) (names []string, denied, _ error) {
	root, location := c.root()
	if root == nil {
		return nil, nil, nil
	}

	names, err := root.unlessDenied().list(ctx, markersPrefix)
	if !errors.Is(err, fs.ErrPermission) {
		return names, nil, nil // a new cluster needs no access to the root
	}

	label, err := c.label(ctx)
	if err != nil || label != "" {
		return nil, nil, err
	}
	return nil, rootDenied(location), nil
}

const misplacedText = "the history is not below the URL's path, but at "

// noteMisplaced starts or ends the report of a history at the root. A failure of upkeep takes precedence.
func (t *turn) noteMisplaced(s *archiving.State) {
	if s.Upkeep == "" || strings.HasPrefix(s.Upkeep, misplacedText) {
		s.Upkeep = t.misplaced
	}
}

// locate makes the turn write to the bucket's root if only that has the cluster's last point, and reports it.
func (t *turn) locate(ctx context.Context) error {
	root, location := t.store.root()
	if root == nil || t.state.Number == 0 {
		return nil
	}

	key := pointsOf(t.state.History).manifest(t.state.Number)
	if _, err := t.store.get(ctx, key, maxTail); !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	switch _, err := root.unlessDenied().get(ctx, key, maxTail); {
	case errors.Is(err, fs.ErrNotExist):
		return nil // findLast starts a new history
	case errors.Is(err, fs.ErrPermission):
		return t.checkMeantForPath(ctx, rootError(location, err))
	case err != nil:
		return rootError(location, err)
	}

	t.store = root
	t.misplaced = archiving.Text(misplacedText + location + ": remove the path to stay there, " +
		"or give it as ?prefix=PATH/ to start a new history")
	t.Logger.Warn("continuing the archive at the bucket's root", zap.String("reason", t.misplaced))
	return nil
}

// checkMeantForPath returns nil if the store has the cluster's label or the marker of its history. The cluster then
// belongs below the path, whatever is at the root. Otherwise it returns the root's refusal, with advice.
func (t *turn) checkMeantForPath(ctx context.Context, refusal error) error {
	label, err := t.store.label(ctx)
	if err != nil || label == t.cluster() {
		return err
	}

	names, err := t.store.list(ctx, markersPrefix)
	if err != nil || slices.Contains(names, t.state.History) {
		return err
	}
	return fmt.Errorf("%w; to begin a new history below the path, label it with `stele archive init`", refusal)
}
