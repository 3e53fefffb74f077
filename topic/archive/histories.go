package archive

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A History is the series of points of one cluster.
//
// A new history does not replace the old one if its cluster started empty, if another cluster has continued its
// history, or if its last point is missing from the store. The store may then have two current histories.
type History struct {
	Name string
	// Cluster is the name of the cluster that wrote it. It is empty if that is unknown, as for a history that
	// only release 0.4.0 has written.
	Cluster string
	// ReplacedBy names the history of the same cluster that continues this one, after a restore at start or
	// a forced recovery. It is empty if there is none, or if this one went on afterwards.
	ReplacedBy string
	// First and Last are the outermost points that are not corrupt. They are zero if none was found.
	First, Last Point

	end        uint64    // the number of its last point, corrupt or not
	parent     string    // the history that it says it replaces
	parentLast uint64    // it does so unless that has a later point; 0 if unknown
	began      time.Time // which then decides
	unmarked   bool      // its marker and origin are damaged, so its parent is unknown
}

// mayBeOf reports whether h is not known to be of another cluster.
func (h History) mayBeOf(cluster string) bool { return h.Cluster == "" || h.Cluster == cluster }

// replaces reports whether h continues old.
func (h History) replaces(old History) bool {
	sameCluster := old.mayBeOf(h.Cluster) || h.mayBeOf(old.Cluster)
	switch {
	case h.parent != old.Name || h.Name == old.Name || !sameCluster:
		return false
	case h.parentLast != 0:
		return old.end <= h.parentLast
	}
	return !old.Last.Time.After(h.began)
}

// Histories returns the histories in a store that have points, oldest first. Damage to one hides no other.
func Histories(ctx context.Context, store Store) ([]History, error) {
	c, err := newClient(store, readPatience)
	if err != nil {
		return nil, err
	}
	s, err := c.contents(ctx)
	return s.all, err
}

// contents is what a store holds.
type contents struct {
	label       string    // the name of a cluster, or ""
	names       []string  // of the histories, including those without points
	all         []History // that have points
	inventories map[string]*inventory
	rootDenied  error // not nil if all is empty and the bucket's root could not be searched; see checkRoot
}

func (c *client) contents(ctx context.Context) (s contents, err error) {
	if s.label, err = c.label(ctx); err != nil {
		return contents{}, err
	}
	if s.names, err = c.historyNames(ctx); err != nil {
		return contents{}, err
	}

	s.inventories = map[string]*inventory{}
	for _, name := range s.names {
		inventory, err := c.restorable(ctx, name)
		if err != nil {
			return contents{}, err
		}
		if len(inventory.points) == 0 {
			continue
		}

		h, err := c.history(ctx, inventory)
		if err != nil {
			return contents{}, err
		}
		s.all = append(s.all, h)
		s.inventories[name] = inventory
	}
	if len(s.all) == 0 {
		s.rootDenied, err = c.checkRoot(ctx)
		return s, err
	}

	for i, old := range s.all {
		for _, h := range s.all {
			if h.replaces(old) {
				s.all[i].ReplacedBy = h.Name
			}
		}
	}
	return s, nil
}

// historyNames returns the sorted names of the histories that have a marker or any other object.
func (c *client) historyNames(ctx context.Context) ([]string, error) {
	names, err := c.list(ctx, markersPrefix)
	if err != nil {
		return nil, err
	}
	folders, err := c.historyFolders(ctx)
	if err != nil && !c.listsOnlyFolders(ctx) {
		return nil, err
	}
	names = append(names, folders...)
	slices.Sort(names)
	return slices.Compact(names), nil
}

// listsOnlyFolders reports whether the store refuses prefixes that do not end with a slash, which Store permits.
func (c *client) listsOnlyFolders(ctx context.Context) bool {
	once := *c
	once.patience = 0
	if _, err := once.list(ctx, strings.TrimSuffix(markersPrefix, "/")); err == nil {
		return false
	}
	_, err := once.list(ctx, markersPrefix)
	return err == nil
}

// maxForeignKeys ends the search for histories without a marker in a store that other programs fill.
const maxForeignKeys = 100_000

func (c *client) historyFolders(ctx context.Context) ([]string, error) {
	return call(ctx, c, "list", "the histories", listTimeout, func(ctx context.Context) (names []string, _ error) {
		foreign := 0
		for key, err := range c.store.List(ctx, namePrefix) {
			if err != nil {
				return nil, err
			}

			match := historyKey.FindStringSubmatch(key)
			if match == nil || isForeign(key) {
				foreign++
			} else if !slices.Contains(names, match[1]) {
				names = append(names, match[1])
			}
			if foreign == maxForeignKeys {
				break
			}
		}
		return names, nil
	})
}

// history describes a history that has points.
func (c *client) history(ctx context.Context, inventory *inventory) (History, error) {
	h, err := c.lineage(ctx, inventory.history)
	if err != nil {
		return h, err
	}

	h.end = inventory.points[len(inventory.points)-1]
	if h.First, err = c.firstReadable(ctx, inventory, inventory.usable()); err != nil {
		return h, err
	}
	h.Last, err = c.lastReadable(ctx, inventory)
	return h, err
}

// lineage describes a history by its marker and origin.
func (c *client) lineage(ctx context.Context, name string) (History, error) {
	h := History{Name: name}
	m, err := c.marker(ctx, h.Name)
	switch {
	case err == nil:
		h.parent = m.replaces
		h.began = m.time
	case isDamage(err):
		h.began, _ = beganAt(h.Name) // a zero time replaces nothing
		h.unmarked = true
	default:
		return h, err
	}

	// An intact origin overrides the marker, since it can name the last point of the parent, which needs no clock.
	o, err := c.origin(ctx, h.Name)
	switch {
	case err == nil:
		h.Cluster = o.cluster
		h.parent = o.replaces
		h.parentLast = o.last
		h.unmarked = false
	case !isDamage(err):
		return h, err
	}
	return h, nil
}

// firstReadable returns the first of some points that is not damaged. It gives up after a few, with the zero Point.
func (c *client) firstReadable(ctx context.Context, h *inventory, points []uint64) (Point, error) {
	for _, n := range points[:min(len(points), manifestsAtOnce)] {
		p, err := c.point(ctx, h, n)
		if !isDamage(err) {
			return p, err
		}
	}
	return Point{}, nil
}

func (c *client) lastReadable(ctx context.Context, h *inventory) (Point, error) {
	points := slices.Clone(h.points)
	slices.Reverse(points)
	return c.firstReadable(ctx, h, points)
}

func (c *client) marker(ctx context.Context, history string) (marker, error) {
	b, err := c.get(ctx, markersPrefix+history, 0)
	if err != nil {
		return marker{}, err
	}
	return decodeMarker(markersPrefix+history, b)
}

func (c *client) origin(ctx context.Context, history string) (origin, error) {
	b, err := c.get(ctx, originKey(history), 0)
	if err != nil {
		return origin{}, err
	}
	return decodeOrigin(originKey(history), b)
}

// named returns a history that has points.
func (s contents) named(name string) (History, bool) {
	i := slices.IndexFunc(s.all, func(h History) bool { return h.Name == name })
	if i < 0 {
		return History{}, false
	}
	return s.all[i], true
}

// has reports whether a history is known to be of a cluster.
func (s contents) has(cluster string) bool {
	return cluster != "" && slices.ContainsFunc(s.all, func(h History) bool { return h.Cluster == cluster })
}

// current returns the histories that were not replaced, and may be of a cluster. Any is if that is empty.
func (s contents) current(cluster string) []History {
	return slices.DeleteFunc(slices.Clone(s.all), func(h History) bool { return h.ReplacedBy != "" || (cluster != "" && !h.mayBeOf(cluster)) })
}

// choose returns the history for a query that names none. A cluster that has no history here, such as a copy for
// tests, gets that of the label.
func (s contents) choose(cluster string, before time.Time) (History, error) {
	if !s.has(cluster) {
		cluster = s.label
	}
	current := s.current(cluster)
	switch {
	case len(current) > 1:
		return History{}, fmt.Errorf("%w; name one, as HISTORY@latest, of %s", ErrAmbiguous, describe(current))
	case len(current) == 0:
		return History{}, withDenial(s.whyNone(), s.rootDenied)
	}

	// Go back through the replaced histories while the time precedes the first point. If earlier points have expired, the
	// time may lie among them, so go back only if the older history lasted beyond it.
	h := current[0]
	for range s.all {
		i := slices.IndexFunc(s.all, func(older History) bool { return older.ReplacedBy == h.Name })
		if i >= 0 && !before.IsZero() && h.First.Until.After(before) && (h.First.Number == 1 || s.all[i].Last.Until.After(before)) {
			h = s.all[i]
		}
	}
	return h, nil
}

// whyNone returns the error for a store without a history that the caller could restore.
func (s contents) whyNone() error {
	switch {
	case len(s.all) > 0:
		return fmt.Errorf("%w of this cluster: the store has only %s", ErrNoPoint, describe(s.all))
	case len(s.names) > 0:
		return fmt.Errorf("%w: history %s has no points, so they were deleted or the first was never finished",
			ErrNoPoint, s.names[len(s.names)-1])
	}
	return fmt.Errorf("%w: the store is empty", ErrNoPoint)
}

// describe lists histories for a message.
func describe(all []History) string {
	var list []string
	for _, h := range all {
		about := "until " + format(h.Last.Time)
		if h.Cluster != "" {
			about = fmt.Sprintf("of cluster %.100q, %s", h.Cluster, about)
		}
		list = append(list, fmt.Sprintf("%s (%s)", h.Name, about))
	}
	return strings.Join(list, ", ")
}
