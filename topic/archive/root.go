package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"go.uber.org/zap"

	"github.com/stelelog/stele/topic/internal/access/archiving"
)

// Release 0.4.0 ignored the path of a bucket's URL, so the histories that it wrote for such a URL are at the
// bucket's root, possibly among those of other clusters. A cluster continues its own history there. A restore
// cannot tell whose they are, so it neither uses them nor calls the store empty.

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

// checkRoot returns ErrNoPoint if the bucket's root has histories. Callers have found none below it.
func (c *client) checkRoot(ctx context.Context) error {
	root, location := c.root()
	if root == nil {
		return nil
	}
	names, err := root.historyNames(ctx)
	if err != nil {
		return rootError(location, err)
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%w below the URL's path, but %s has history %.100s, as release 0.4.0 ignored the path; if it is this cluster's, "+
		"use that URL with the same parameters, and otherwise give the path as ?prefix=PATH/", ErrNoPoint, location, names[len(names)-1])
}

// rootError explains a failure to read the bucket's root, which the credentials may not allow.
func rootError(location string, err error) error {
	return fmt.Errorf("archive: look for histories at %s, where release 0.4.0 wrote them; "+
		"to skip that, give the URL's path as ?prefix=PATH/: %w", location, err)
}

// historiesAtRoot returns the histories at the bucket's root, if there is one and it can be listed. A new
// cluster needs no access to it.
func (c *client) historiesAtRoot(ctx context.Context) []string {
	root, _ := c.root()
	if root == nil {
		return nil
	}
	names, _ := root.list(ctx, markersPrefix)
	return names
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

	_, err := root.get(ctx, key, maxTail)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // findLast starts a new history
	}
	if err != nil {
		return rootError(location, err)
	}

	t.store = root
	t.misplaced = archiving.Text(misplacedText + location + ": remove the path to stay there, " +
		"or give it as ?prefix=PATH/ to start a new history")
	t.Logger.Warn("continuing the archive at the bucket's root", zap.String("reason", t.misplaced))
	return nil
}
