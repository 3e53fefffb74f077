// Package fanstate is the state machine behind package fanout.
//
// An attachment copies the records of a parent topic to a child topic. A partition learns its
// topic's attachments from [Sync] commands, which it accepts only in order of revision. A node with
// stale metadata therefore cannot close or reopen one, or change where it starts.
//
// A child partition stores its position in the parent. Each batch carries a [Span]
// that compares and swaps this position in the entry that appends the records. The
// parent's [Cursor] trails it, and only keeps the backlog from being removed.
package fanstate

import (
	"cmp"
	"errors"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Errors of commands and batches.
var (
	ErrMalformed = raftlog.Refused(errors.New("fanout: malformed data"))
	ErrDetached  = raftlog.Refused(errors.New("fanout: the attachment has ended"))
	ErrMoved     = raftlog.Refused(errors.New("fanout: the batch does not continue at the child partition's position"))
)

// A Position is a fan-out child's progress through a parent partition. It is zero until the child
// has first advanced.
type Position struct {
	ext.Mark
	Lost uint64 // records that the parent removed before they were copied
}

// A Span moves a fan-out child from one position in its parent to a later one.
type Span struct {
	Epoch    uint64 // identifies the attachment of the child to its parent
	From, To Position
}

// A Cursor is a parent partition's record of the progress of one attached child topic.
type Cursor struct {
	Epoch    uint64
	Anchor   ext.Mark
	Position Position // confirmed by the child, or where the attachment started
}

// State is a partition's ext.Machine.
type State struct {
	Revision uint64
	Cursors  []Cursor

	// The latest attachment of this topic to a parent topic. The position is kept after a detach,
	// because a forced recovery of the metadata may undo the detach.
	inbound  uint64
	open     bool
	position Position
}

// A Sync is the command that replaces a partition's attachments to parent and child topics.
type Sync struct {
	Revision uint64
	Inbound  uint64 // identifies the attachment to a parent topic (its epoch), or 0
	Children []Child
}

// A Child is an attachment of a child topic, as its parent sees it.
type Child struct {
	Epoch     uint64
	FromStart bool // the partition is newer than the attachment
}

// Progress is the command that records in a parent partition how far its children have come. It
// updates only existing cursors.
type Progress []Cursor

// Apply implements ext.Machine.
func (s *State) Apply(e ext.Entry, command []byte) (any, error) {
	c, err := decodeCommand(command)
	if err != nil {
		return nil, err
	}
	switch c := c.(type) {
	case Sync:
		s.sync(e, c)
	case Span:
		err = s.advance(c)
	case Progress:
		for _, reported := range c {
			if cursor := s.cursor(reported.Epoch); cursor != nil {
				cursor.Position = reported.Position
			}
		}
	}
	return nil, err
}

func (s *State) sync(e ext.Entry, c Sync) {
	if c.Revision <= s.Revision {
		return // a duplicate, or from a node with stale metadata
	}

	var cursors []Cursor
	for _, child := range c.Children {
		if existing := s.cursor(child.Epoch); existing != nil {
			cursors = append(cursors, *existing)
			continue
		}
		anchor := child.anchor(e, c.Revision)
		cursors = append(cursors, Cursor{child.Epoch, anchor, Position{Mark: anchor}})
	}

	s.Revision = c.Revision
	s.Cursors = cursors

	// Only another attachment resets the position, because a forced recovery may undo a detach.
	s.open = c.Inbound != 0
	if s.open && c.Inbound != s.inbound {
		s.inbound = c.Inbound
		s.position = Position{}
	}
}

// anchor returns the position at which a new cursor starts. A forced recovery may have lost the
// starting position of an older attachment. Such an attachment gets a position in the previous
// recovery epoch, which resumes before the first record written since.
func (c Child) anchor(e ext.Entry, revision uint64) ext.Mark {
	m := ext.Mark{Epoch: ext.EpochOf(e.Term), Offset: e.Next}
	perRecovery := metastore.RecoveryID(1, 0)
	if c.FromStart {
		m.Offset = 0
	} else if m.Epoch > 0 && c.Epoch/perRecovery < revision/perRecovery {
		m.Epoch--
	}
	return m
}

func (s *State) cursor(epoch uint64) *Cursor {
	for i := range s.Cursors {
		if s.Cursors[i].Epoch == epoch {
			return &s.Cursors[i]
		}
	}
	return nil
}

// Position returns the partition's position in its parent, or ErrDetached.
func (s *State) Position(epoch uint64) (Position, error) {
	if !s.open || epoch != s.inbound {
		return Position{}, ErrDetached
	}
	return s.position, nil
}

// Admit checks that a batch copied from the parent continues at the child's position, and advances
// that position. span is an encoded Span. If Admit returns nil, the batch must be appended.
func (s *State) Admit(span []byte, _ int64) error {
	d := NewDecoder(span)
	decoded := ReadSpan(d)
	if err := d.End(); err != nil {
		return err
	}
	return s.advance(decoded)
}

func (s *State) advance(span Span) error {
	switch at, err := s.Position(span.Epoch); {
	case err != nil:
		return err
	case at != span.From:
		return ErrMoved
	case cmp.Or(cmp.Compare(span.To.Epoch, at.Epoch), cmp.Compare(span.To.Offset, at.Offset)) <= 0:
		return ErrMalformed
	}
	s.position = span.To
	return nil
}

// Holds implements ext.Machine.
func (s *State) Holds() (holds []ext.Hold) {
	for _, c := range s.Cursors {
		holds = append(holds, ext.Hold{Offset: c.Position.Offset, Feature: ext.Fanout, Epoch: c.Epoch})
	}
	return holds
}
