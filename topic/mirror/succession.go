package mirror

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/deliver/fetch"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/lineage"
	"github.com/stelelog/stele/topic/internal/machine/mirrorstate"
)

// A source that was restored, wiped or created again is another topic, so it has new streams. Those that the destination
// has of the earlier topics are their predecessors.

var errLostKeys = raftlog.Refused(errors.New("the compacted source has lost records that were copied"))

// A past is what went before a stream.
type past struct {
	origin       mirrorstate.Origin // of the source's partition
	predecessors []mirrorstate.Stream
}

// inheritance returns the stream of the source's origin, with the mark up to which it has copied the source's records.
func (p past) inheritance() (_ mirrorstate.Stream, ok bool) {
	end := p.origin.End
	for _, old := range p.predecessors {
		// Across a forced recovery, equal offsets may be different records.
		if old.Source.Incarnation != p.origin.Topic || old.Mark.Epoch != end.Epoch {
			continue
		}

		if old.Mark.Offset > end.Offset {
			old.Mark = mirrorstate.Mark{Position: ext.Position{Mark: end, Guard: ext.NoKeys}}
		}
		old.Mark.Lost = 0
		return old, true
	}
	return mirrorstate.Stream{}, false
}

// surplus returns the predecessor that has delivered last, if it has delivered records that the source lacks.
func (p past) surplus() (latest mirrorstate.Stream, _ bool) {
	for _, old := range p.predecessors {
		if old.Mark.Fingerprint != 0 && old.Active >= latest.Active {
			latest = old
		}
	}

	mark := latest.Mark
	restored := latest.Source.Incarnation == p.origin.Topic && mark.Epoch == p.origin.End.Epoch && mark.Offset <= p.origin.End.Offset
	return latest, mark.Fingerprint != 0 && !restored
}

// lookBack returns the stream's past.
func (s *stream) lookBack(ctx context.Context) (p past, _ error) {
	relatives, err := s.partition(0).Relatives(ctx)
	if err != nil || len(relatives) == 0 {
		return p, err
	}
	if p.origin, err = s.sourcePartition().Origin(ctx); err != nil {
		return p, err
	}

	for _, old := range relatives {
		replaced := old.Source.Incarnation == p.origin.Topic || s.from.mayReplace(old.Source.Incarnation)
		if !replaced || old.Source.Index != s.identity.Source.Index {
			continue
		}

		current, diverged, err := s.describePredecessor(ctx, old)
		if err != nil {
			return p, err
		}
		p.predecessors = append(p.predecessors, current)

		// The backup may be of the disk that had other records at the offsets below the mark.
		if diverged && old.Source.Incarnation == p.origin.Topic {
			p.origin = mirrorstate.Origin{}
		}
	}
	return p, nil
}

// mayReplace reports whether a topic is gone, and not known to be unrelated. Several topics of one cluster may feed the
// same destination.
func (s *side) mayReplace(old storage.Incarnation) bool {
	if heir, ok := lineage.Successor(s.env.Meta, old); ok {
		return heir.Incarnation == s.topic.Incarnation
	}

	t, _ := s.env.Meta.TopicByIncarnation(old) // an unknown topic has no name
	return lineage.Missing(s.env.Meta, old) && (t.Name == "" || t.Name == s.topic.Name)
}

// describePredecessor returns a stream with the mark that its home has, and whether its source has diverged from that.
func (s *stream) describePredecessor(ctx context.Context, old mirrorstate.Stream) (_ mirrorstate.Stream, diverged bool, _ error) {
	first, err := s.to.partition(0, old).Find(ctx, old.ID())
	if err != nil {
		return old, false, err
	}
	home, err := s.to.partition(old.Home, old).Find(ctx, old.ID())
	if home.Open {
		old = home.Stream
	}
	return old, old.Mark.Offset > 0 && first.Report.DivergedAt == old.Mark.Mark, err
}

// begin returns a new stream with its first mark. If inherits is true, it also has its home.
func (s *stream) begin(ctx context.Context, compacted bool) (fresh mirrorstate.Stream, inherits bool, _ error) {
	p, err := s.lookBack(ctx)
	if err != nil {
		return fresh, false, err
	}

	// checkKeys will stop such a stream. If it is told to go on, all values are copied again, which replaces the lost ones.
	old, inherits := p.inheritance()
	if _, lost := p.surplus(); lost && compacted {
		inherits = false
	}

	// It begins at 0, so that the records which are already gone count as lost. It has no keys yet, so it needs no tombstones.
	fresh = s.identity
	fresh.Mark.Guard = ext.NoKeys
	if inherits {
		fresh.Mark = old.Mark
		fresh.Home = old.Home // which keeps the records in order
	}

	now, err := fetch.Resume(ctx, s.from, s.identity.Source, ext.Position{})
	fresh.Mark.Epoch = now.Epoch
	return fresh, inherits, err
}

// checkKeys stops the stream of a compacted source if the destination may have keys or values that the source has lost.
// No later record would correct them.
func (s *stream) checkKeys(ctx context.Context) error {
	source, err := s.from.current()
	if err != nil || !source.Config.Compact {
		return err
	}

	mark := s.stored.Mark
	switch {
	case s.at.Offset < mark.Offset:
		return fmt.Errorf("%w: a forced recovery has removed them from id %v", errLostKeys, s.identity.Source.Incarnation)
	case mark.Fingerprint != 0 || s.keysChecked: // it was checked before its first record
		return nil
	}

	p, err := s.lookBack(ctx)
	if err != nil {
		return err
	}
	if old, lost := p.surplus(); lost {
		return fmt.Errorf("%w: they came from id %v, which was restored, wiped or deleted", errLostKeys, old.Source.Incarnation)
	}
	s.keysChecked = true
	return nil
}
