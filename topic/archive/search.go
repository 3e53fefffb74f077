package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/topic/backup"
)

// The times of points are not sorted, because clocks get set back. A point fits a time if it ended by then and the
// next one did not. If several fit, the store does not tell which clocks were right, so the caller has to choose.
// The same goes if the next point is from clocks that were ahead, since it may have ended by then as well.

// searchWidth is how many points of a range a search reads before it narrows the range. A week can have 60,000,
// of up to a megabyte each. Wrong times that lie wholly between two of the samples are passed over.
const searchWidth = 256

// An ambiguousTime is the ErrAmbiguous for a time that several points fit.
type ambiguousTime struct {
	before time.Time
	points []Point
}

func (e *ambiguousTime) Unwrap() error { return ErrAmbiguous }

func (e *ambiguousTime) Error() string {
	var list []string
	for _, p := range e.points {
		list = append(list, fmt.Sprintf("%s@%d (%s)", p.History, p.Number, format(p.Until)))
	}
	return fmt.Sprintf("archive: the clocks were set back or ran ahead, so several points may be the last before %s; name one of these, "+
		"which are in the order of writing: %s", format(e.before), strings.Join(list, ", "))
}

// search returns the point of a history that fits a time.
func (c *client) search(ctx context.Context, h *inventory, before time.Time) (uint64, error) {
	points, err := c.fitting(ctx, h, before)
	switch {
	case err != nil:
		return 0, err
	case len(points) > 1:
		return 0, &ambiguousTime{before, points}
	}
	return points[0].Number, nil
}

// chooseAt is like contents.choose, but refuses a time that also fits a history before or after the chosen one.
func (c *client) chooseAt(ctx context.Context, s contents, cluster string, before time.Time) (History, error) {
	chosen, err := s.choose(cluster, before)
	if err != nil || before.IsZero() {
		return chosen, err
	}

	// Walk from the current history back through those that it replaced, and collect the points that fit.
	var all []Point
	var next History // that replaced h
	h, _ := s.choose(cluster, time.Time{})
	for range s.all { // a bound, in case markers form a cycle
		// The last point of a replaced history is followed by the first of the next. So it is no candidate if that
		// first point also ended before the time, or has expired.
		continued := h.ReplacedBy != "" && h.Name != chosen.Name && (next.First.Number != 1 || !next.First.Until.After(before))
		previous := slices.IndexFunc(s.all, func(older History) bool { return older.ReplacedBy == h.Name })
		if previous < 0 && h.ReplacedBy == "" {
			break // there is no other history
		}

		// An earlier point may still fit, if the clocks passed the time within h.
		if !continued || h.Last.Until.After(before) {
			points, err := c.fitting(ctx, s.inventories[h.Name], before)
			if err != nil && !errors.Is(err, ErrNoPoint) && !isUnrestorable(err) { // damage to one history hides no other
				return History{}, err
			}

			// If h's last point fits, so may those that the next history began with while its clocks were ahead.
			lastFits := len(points) > 0 && points[len(points)-1].Number == h.Last.Number
			if lastFits && next.First.Number == 1 {
				later, _, err := c.sample(ctx, s.inventories[next.Name], before)
				if err != nil && !isUnrestorable(err) {
					return History{}, err
				}
				points = append(points, lastAhead(h.Last, later, before, time.Now())...)
			}
			all = append(points, all...)
		}

		if previous < 0 {
			break
		}
		next = h
		h = s.all[previous]
	}

	if len(all) > 1 {
		return History{}, &ambiguousTime{before, all}
	}
	return chosen, nil
}

// fitting returns the points of a history that fit a time, oldest first. There is at least one.
func (c *client) fitting(ctx context.Context, h *inventory, before time.Time) (found []Point, _ error) {
	numbers := h.usable()
	read, damage, err := c.sample(ctx, h, before)
	if err != nil {
		return nil, err
	}

	for i, p := range read {
		next := numbers[len(numbers)-1] + 1
		passed := true
		if i+1 < len(read) {
			next = read[i+1].Number
			passed = read[i+1].Until.After(before)
		}

		switch {
		case p.Until.After(before) || !passed: // p is too late, or the next point is early enough too
		case next != p.Number+1: // the right point may be one of those
			return nil, cmp.Or(damage, fmt.Errorf("%w: history %s lacks points %d to %d", backup.ErrChain, h.history, p.Number+1, next-1))
		default:
			found = append(found, p)
			found = append(found, lastAhead(p, read[i+1:], before, time.Now())...)
		}
	}

	switch {
	case len(found) > 0:
		return found, nil
	case len(read) == 0 || read[0].Number != numbers[0]:
		return nil, damage
	}
	return nil, fmt.Errorf("%w before %s: history %s begins at %s", ErrNoPoint, format(before), h.history, format(read[0].Until))
}

// lastAhead returns the last of the points right after a fit that are from clocks that were ahead, if there are any.
// A later point with an earlier time shows that, and so does a leap over the present.
func lastAhead(fit Point, later []Point, before, now time.Time) []Point {
	for i, p := range later {
		switch {
		case !p.Until.After(before):
			return nil // a later point fits, and includes them
		case later[0].Until.Sub(p.Until) > maxClockLead:
			return later[i-1 : i]
		}
	}

	// If the fit is in the future too, the caller's clock says nothing about these.
	future := now.Add(maxClockLead)
	if len(later) > 0 && later[0].Until.After(future) && !fit.Until.After(future) {
		return later[len(later)-1:]
	}
	return nil
}

// sample returns points from all over a history in order, with all of those around which the clocks passed a time
// or went back. It leaves out damaged ones, and returns the error of one as damage.
func (c *client) sample(ctx context.Context, h *inventory, before time.Time) (points []Point, damage, _ error) {
	type result struct {
		Point
		index  int
		damage error
	}
	numbers := h.usable()
	read := map[int]result{}

	var sorted []int
	for wanted := slices.Concat([]int{0}, between(0, len(numbers)-1), []int{len(numbers) - 1}); len(wanted) > 0; {
		indexes := wanted
		for r, err := range prefetch(ctx, uint64(len(indexes)), manifestsAtOnce, func(ctx context.Context, i uint64) (result, error) {
			p, err := c.point(ctx, h, numbers[indexes[i]])
			if isDamage(err) {
				return result{index: indexes[i], damage: err}, nil
			}
			return result{Point: p, index: indexes[i]}, err
		}) {
			if err != nil {
				return nil, nil, err
			}
			read[r.index] = r
		}

		wanted = nil
		sorted = slices.Sorted(maps.Keys(read))
		for i, index := range sorted[1:] {
			a := read[sorted[i]]
			b := read[index]
			unknown := a.damage != nil || b.damage != nil
			passed := a.Until.After(before) != b.Until.After(before)
			if unknown || passed || b.Until.Before(a.Until) {
				wanted = append(wanted, between(a.index, b.index)...)
			}
		}
	}

	for _, index := range sorted {
		if r := read[index]; r.damage != nil {
			damage = r.damage
		} else {
			points = append(points, r.Point)
		}
	}
	return points, damage, nil
}

// between returns up to searchWidth evenly spaced numbers above lo and below hi.
func between(lo, hi int) (all []int) {
	stride := (hi-lo)/searchWidth + 1
	for i := lo + stride; i < hi; i += stride {
		all = append(all, i)
	}
	return all
}
