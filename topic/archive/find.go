package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/backup"
)

// A Point is a consistent state of a cluster that an archive holds.
type Point struct {
	History string
	Number  uint64 // from 1
	// The point has everything that was acknowledged before Time, and nothing that was sent after Until.
	Time, Until time.Time
	Bytes       int64 // that it added to the archive
	Lost        int64 // records that were removed since the previous point, and that the archive lacks
}

func (m *manifest) point() Point {
	return Point{
		History: m.history,
		Number:  m.number,
		Time:    m.began,
		Until:   m.ended,
		Bytes:   m.Bytes,
		Lost:    m.Lost,
	}
}

// A Query selects a point. The zero value selects the latest.
type Query struct {
	// History names the history. If empty, the store must have exactly one that was not replaced. Those of
	// other clusters do not count if the store has a label, or a history of the cluster that calls RestoreOnce.
	History string
	// Before, if not zero, selects the last point that has nothing from this time or later. If History
	// is empty, that may be in a replaced history. If the clocks were set back, and so passed this time
	// more than once, or were ahead at the next point, the error is ErrAmbiguous and names the points.
	Before time.Time
	// Number, if not zero, selects a point by its number. Before must then be zero.
	Number uint64
	// Discard names the histories, separated by commas, whose newer data [RestoreOnce] may give up; see
	// ErrRollback. They stay in the store. Other calls ignore it.
	Discard string
}

// UnmarshalText parses "latest", a number, or a time in RFC 3339 format for Before. The name of a history
// and "@" may precede it. It leaves Discard as it is.
func (q *Query) UnmarshalText(text []byte) error {
	history, point, named := strings.Cut(string(text), "@")
	if !named {
		point = history
		history = ""
	}
	parsed := Query{History: history, Discard: q.Discard}

	if n, err := strconv.ParseUint(point, 10, 64); err == nil && n > 0 {
		parsed.Number = n
	} else if t, err := time.Parse(time.RFC3339, point); err == nil && !t.IsZero() {
		parsed.Before = t
	} else if point != "latest" {
		return &stele.InvalidError{
			Field:   "point",
			Value:   fmt.Sprintf("%.100q", text),
			Allowed: `"latest", a number or a time such as 2030-01-02T15:04:05Z, optionally after HISTORY@`,
		}
	}

	*q = parsed
	return nil
}

// Find returns the point that q selects, after checking that the store lists the backups that it needs.
// It needs no cluster.
//
// Errors include ErrNoPoint, ErrAmbiguous, backup.ErrChain if objects are missing, backup.ErrCorrupt,
// *stele.InvalidError and those of the store.
func Find(ctx context.Context, store Store, q Query) (Point, error) {
	c, err := newClient(store, readPatience)
	if err != nil {
		return Point{}, err
	}
	if err := q.validate(); err != nil {
		return Point{}, err
	}
	h, err := c.choose(ctx, q)
	if err != nil {
		return Point{}, err
	}
	return c.find(ctx, h, q)
}

func (q Query) validate() error {
	if q.Number != 0 && !q.Before.IsZero() {
		return &stele.InvalidError{Field: "Query.Number", Value: fmt.Sprint(q.Number), Allowed: "0, because Before is set"}
	}
	return nil
}

// find returns the point that q selects in a history.
func (c *client) find(ctx context.Context, h *inventory, q Query) (_ Point, err error) {
	n := q.Number
	switch {
	case !q.Before.IsZero():
		n, err = c.search(ctx, h, q.Before)
	case n == 0:
		n = h.points[len(h.points)-1]
	}

	if err == nil {
		_, err = h.root(n)
		err = adviseEarlier(err, Point{History: h.history, Number: n})
	}
	if err != nil {
		return Point{}, err
	}

	p, err := c.point(ctx, h, n)
	return p, adviseEarlier(err, Point{History: h.history, Number: n})
}

// adviseEarlier adds to an error that comes from damage how to restore less than p.
func adviseEarlier(err error, p Point) error {
	if !isUnrestorable(err) {
		return err
	}
	return fmt.Errorf("%w; point %d cannot be restored: repair the store, or name a point before the damage, as %s@NUMBER",
		err, p.Number, p.History)
}

func (c *client) point(ctx context.Context, h *inventory, n uint64) (Point, error) {
	m, err := c.manifest(ctx, pointsOf(h.history), n)
	if isDamage(err) && h.bases[n] != nil { // which has the same cut
		m = h.bases[n]
		err = nil
	}
	if err != nil {
		return Point{}, err
	}
	return m.point(), nil
}

func format(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

// Points yields the points of a history, newest first, and stops after an error. If history is empty, it
// is chosen as for a [Query]. Each point costs a request.
func Points(ctx context.Context, store Store, history string) iter.Seq2[Point, error] {
	return func(yield func(Point, error) bool) {
		c, err := newClient(store, readPatience)
		var h *inventory
		if err == nil {
			h, err = c.choose(ctx, Query{History: history})
		}
		if err != nil {
			yield(Point{}, err)
			return
		}

		points := h.usable()
		prefetch(ctx, uint64(len(points)), manifestsAtOnce, func(ctx context.Context, i uint64) (Point, error) {
			return c.point(ctx, h, points[len(points)-1-int(i)])
		})(yield)
	}
}

// choose returns the history of a query. It has points.
func (c *client) choose(ctx context.Context, q Query) (*inventory, error) {
	if q.History != "" {
		return c.named(ctx, q.History)
	}
	s, err := c.contents(ctx)
	if err != nil {
		return nil, err
	}
	h, err := c.chooseAt(ctx, s, "", q.Before)
	return s.inventories[h.Name], err
}

func (c *client) named(ctx context.Context, history string) (*inventory, error) {
	if storage.ValidateName(history) != nil {
		return nil, &stele.InvalidError{
			Field:   "History",
			Value:   fmt.Sprintf("%.100q", history),
			Allowed: "the name of a history",
		}
	}

	h, err := c.restorable(ctx, history)
	if err != nil || len(h.points) > 0 {
		return h, err
	}

	denied, err := c.checkRoot(ctx)
	if errors.Is(err, ErrNoPoint) {
		return nil, err
	}
	return nil, withDenial(fmt.Errorf("%w: the store has no history %s", ErrNoPoint, history), denied)
}

// An inventory is what a store has of a history.
type inventory struct {
	history     string
	points      []uint64             // rising
	baseNumbers []uint64             // rising; includes those that are abandoned or damaged
	bases       map[uint64]*manifest // that have all of their parts; without their tails
	baseParts   []part
}

func (c *client) inventory(ctx context.Context, history string) (_ *inventory, err error) {
	h := &inventory{history: history, bases: map[uint64]*manifest{}}
	// A base is created after its point and its parts, so it is listed before them.
	if h.baseNumbers, err = c.numbers(ctx, basesOf(history)); err == nil {
		h.baseParts, err = c.parts(ctx, basesOf(history))
	}
	if err == nil {
		h.points, err = c.numbers(ctx, pointsOf(history))
	}
	if err != nil {
		return nil, err
	}

	present := map[part]uint64{} // counts, at index 0
	for _, p := range h.baseParts {
		present[part{p.number, p.id, 0}]++
	}

	for m, err := range prefetch(ctx, uint64(len(h.baseNumbers)), manifestsAtOnce, func(ctx context.Context, i uint64) (*manifest, error) {
		m, err := c.manifest(ctx, basesOf(history), h.baseNumbers[i])
		if isDamage(err) {
			return &manifest{}, nil // an earlier base may do
		}
		return m, err
	}) {
		if err != nil {
			return nil, err
		}
		if !m.abandoned() && present[part{m.number, m.id, 0}] == m.parts {
			h.bases[m.number] = m
			m.tail = nil
		}
	}
	return h, nil
}

// restorable is inventory for a restore, where a base stands in for its point if only that is missing.
func (c *client) restorable(ctx context.Context, history string) (*inventory, error) {
	h, err := c.inventory(ctx, history)
	if err != nil {
		return nil, err
	}
	for _, n := range slices.Sorted(maps.Keys(h.bases)) {
		// A deletion also leaves bases without their points for a moment, but before a gap.
		i, listed := slices.BinarySearch(h.points, n)
		if !listed && (i == len(h.points) || h.points[i] == n+1) {
			h.points = slices.Insert(h.points, i, n)
		}
	}
	return h, nil
}

// isUnrestorable reports whether an error of reading backups can come from damage to an object. That may have hit
// the version of a backup's format, which precedes its checksums.
func isUnrestorable(err error) bool {
	return isDamage(err) || errors.Is(err, backup.ErrChain) || errors.Is(err, errors.ErrUnsupported)
}

// isDamage reports whether an object is missing or corrupt.
func isDamage(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, backup.ErrCorrupt)
}

// isRoot reports whether a point has a full backup.
func (h *inventory) isRoot(n uint64) bool { return n == 1 || h.bases[n] != nil }

// usable returns the points without the oldest ones whose full backup is gone, as during a deletion. If
// none has one, it returns all.
func (h *inventory) usable() []uint64 { return h.points[max(slices.IndexFunc(h.points, h.isRoot), 0):] }

// root returns the point with whose full backup a restore of point n begins.
func (h *inventory) root(n uint64) (uint64, error) {
	i, ok := slices.BinarySearch(h.points, n)
	if !ok {
		return 0, fmt.Errorf("%w: history %s has no point %d", ErrNoPoint, h.history, n)
	}
	for ; !h.isRoot(h.points[i]); i-- {
		if i == 0 || h.points[i-1] != h.points[i]-1 {
			return 0, fmt.Errorf("%w: the store lacks point %d of history %s, or the full backup that replaces it, which point %d needs",
				backup.ErrChain, h.points[i]-1, h.history, n)
		}
	}
	return h.points[i], nil
}
