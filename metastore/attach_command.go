package metastore

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/raftlog"
)

type attach struct {
	Parent, Child raftlog.Incarnation
	Delay         time.Duration
	Seen          uint64 // the child's revision, so that a late duplicate cannot undo a detach
}

func (attach) kind() CommandType { return typeAttach }

func (c attach) appendBody(b []byte) []byte {
	b = append(append(b, c.Parent[:]...), c.Child[:]...)
	return appendUint(appendUint(b, uint64(c.Delay.Milliseconds())), c.Seen)
}

func (c attach) check() error { return checkDelay("AttachConfig.Delay", c.Delay) }

func checkDelay(field string, delay time.Duration) error {
	if delay < 0 || delay > maxDelay {
		return invalid(field, delay, "0 to %v (365 days)", maxDelay)
	}
	return nil
}

func (c attach) apply(t *tx) (any, error) {
	parent, parentErr := t.changeable(c.Parent)
	child, childErr := t.changeable(c.Child)
	if err := cmp.Or(parentErr, childErr); err != nil {
		return nil, err
	}

	switch a, _ := child.links.inbound(c.Child); {
	case a.Parent == c.Parent && a.restored:
		a.Delay = c.Delay
		a.restored = false
		t.link(parent, child, a)
		return nil, nil
	case a.Parent == c.Parent && a.Delay == c.Delay:
		return nil, nil
	}
	return nil, c.create(t, parent, child, false)
}

func (c attach) create(t *tx, parent, child topicHead, restored bool) error {
	if err := cmp.Or(c.checkLinks(parent, child), checkChildConfig(parent.Config, child.Config)); err != nil {
		return err
	}
	if c.Seen < child.links.revision {
		return ErrStale
	}

	epoch := t.revisionAfter(max(parent.links.revision, child.links.revision))
	t.link(parent, child, Attachment{c.Parent, c.Child, epoch, c.Delay, parent.Config.Partitions, restored})
	return nil
}

// link stores an attachment in its parent and child topics, replacing any with the same Epoch.
func (t *tx) link(parent, child topicHead, a Attachment) {
	all := slices.Clone(parent.links.all)
	if i := slices.IndexFunc(all, func(b Attachment) bool { return b.Epoch == a.Epoch }); i >= 0 {
		all[i] = a
	} else {
		all = append(all, a)
	}

	revision := t.revisionAfter(max(parent.links.revision, child.links.revision))
	parent.links = links{revision, all}
	child.links = links{revision, []Attachment{a}}
	t.putConfig(a.Parent, parent)
	t.putConfig(a.Child, child)
}

type restoreAttachment struct{ attach }

func (restoreAttachment) kind() CommandType { return typeRestoreAttachment }

func (c restoreAttachment) apply(t *tx) (any, error) {
	parent, parentErr := t.changeable(c.Parent)
	child, childErr := t.changeable(c.Child)
	switch err := cmp.Or(parentErr, childErr); {
	case err != nil, child.links.revision != 0:
		return nil, err
	case !parent.staged || !child.staged:
		return nil, invalid("Topic.Name", child.Name, "a staged topic with a staged parent")
	}
	return nil, c.create(t, parent, child, true)
}

// checkLinks enforces that a child has one parent and no children.
func (c attach) checkLinks(parent, child topicHead) error {
	above, nested := parent.links.inbound(c.Parent)
	current, attached := child.links.inbound(c.Child)
	switch {
	case c.Parent == c.Child, above.Parent == c.Child:
		return ErrAttachCycle
	case current.Parent == c.Parent:
		return fmt.Errorf("%w: %q is already attached with a delay of %v", ErrAttachConflict, child.Name, current.Delay)
	case attached:
		return fmt.Errorf("%w: %q has another parent", ErrAttachConflict, child.Name)
	case nested:
		return fmt.Errorf("%w: %q is a child and cannot have children", ErrAttachConflict, parent.Name)
	case len(child.links.all) > 0:
		return fmt.Errorf("%w: %q has children and cannot be a child", ErrAttachConflict, child.Name)
	case len(parent.links.all) >= MaxChildren:
		return invalid("children", len(parent.links.all)+1, "up to %d per topic", MaxChildren)
	}
	return nil
}

// checkChildConfig ensures that the child can store whatever the parent accepts.
func checkChildConfig(parent, child TopicConfig) error {
	switch {
	case child.Partitions != parent.Partitions:
		return invalid("TopicConfig.Partitions", child.Partitions, "%d, as in the parent", parent.Partitions)
	case child.MaxRecordBytes < parent.MaxRecordBytes:
		return invalid("TopicConfig.MaxRecordBytes", child.MaxRecordBytes, "at least the parent's %d", parent.MaxRecordBytes)
	case child.MaxBatchBytes < parent.MaxBatchBytes:
		return invalid("TopicConfig.MaxBatchBytes", child.MaxBatchBytes, "at least the parent's %d", parent.MaxBatchBytes)
	case child.Compact && !parent.Compact:
		return invalid("TopicConfig.Compact", true, "false, because the parent accepts records without a key")
	}
	return nil
}

func (t *tx) revisionAfter(last uint64) uint64 { return max(last, makeID(t.cluster().Epoch, 0)) + 1 }

// setDelay changes the delay of the attachment in which a topic is the child. The attachment keeps its
// epoch, and therefore its position in the parent.
type setDelay struct {
	Child raftlog.Incarnation
	Delay time.Duration
	Seen  uint64 // the child's revision, so that a late duplicate cannot undo a newer change
}

func (setDelay) kind() CommandType { return typeSetDelay }
func (c setDelay) check() error    { return checkDelay("delay", c.Delay) }

func (c setDelay) appendBody(b []byte) []byte {
	b = append(b, c.Child[:]...)
	return appendUint(appendUint(b, uint64(c.Delay.Milliseconds())), c.Seen)
}

func (c setDelay) apply(t *tx) (any, error) {
	child, err := t.changeable(c.Child)
	if err != nil {
		return nil, err
	}

	a, attached := child.links.inbound(c.Child)
	if !attached || child.links.revision > c.Seen {
		return nil, ErrStale
	}

	parent, err := t.changeable(a.Parent)
	if err != nil {
		return nil, err
	}

	a.Delay = c.Delay
	a.restored = false
	t.link(parent, child, a)
	return nil, nil
}

type detach struct {
	Child raftlog.Incarnation
	Epoch uint64
}

func (detach) kind() CommandType { return typeDetach }
func (detach) check() error      { return nil }

func (c detach) appendBody(b []byte) []byte { return appendUint(append(b, c.Child[:]...), c.Epoch) }

func (c detach) apply(t *tx) (any, error) {
	child, _ := t.topic(c.Child)
	if a, ok := child.links.inbound(c.Child); ok && a.Epoch == c.Epoch {
		t.unlink(a)
	}
	return nil, nil
}

// unlink removes an attachment from both of its topics.
func (t *tx) unlink(a Attachment) {
	for _, i := range []raftlog.Incarnation{a.Parent, a.Child} {
		head := must(t, keyIncarnation(tableTopic, i), (*decoder).topicRecord)
		head.links = links{t.revisionAfter(head.links.revision), without(head.links.all, func(b Attachment) bool { return b == a })}
		t.putConfig(i, head)
	}
}

// growChildren gives the children of a topic the same number of partitions.
func (t *tx) growChildren(parent *Topic, total uint32) error {
	for _, a := range parent.links.all {
		if a.Child == parent.Incarnation {
			return invalid("TopicConfig.Partitions", total, "%d: an attached topic grows with its parent", parent.Config.Partitions)
		}

		child, err := t.changeable(a.Child)
		if child.State == TopicDeleting {
			continue
		}
		if err == nil {
			err = t.grow(t.readPartitions(child.topic(a.Child)), total)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// restoredBit is set in an attachment's stored delay if the attachment came from a backup.
const restoredBit = 1 << 40

func (l links) append(b []byte) []byte {
	b = appendUint(appendUint(b, l.revision), uint64(len(l.all)))
	for _, a := range l.all {
		b = appendUint(append(append(b, a.Parent[:]...), a.Child[:]...), a.Epoch)
		delay := uint64(a.Delay.Milliseconds())
		if a.restored {
			delay |= restoredBit
		}
		b = appendUint(appendUint(b, delay), uint64(a.Partitions))
	}
	return b
}

func (d *decoder) links() links {
	l := links{revision: d.Uvarint()}
	for range d.CountMax(MaxChildren, 35) {
		a := Attachment{Parent: d.id16(), Child: d.id16(), Epoch: d.UvarintMax(l.revision)}
		delay := d.Uvarint()
		a.restored = delay&restoredBit != 0
		delay &^= restoredBit
		if delay > uint64(maxDelay.Milliseconds()) {
			d.Failf("a delay of %d ms", delay)
		}
		a.Delay = time.Duration(delay) * time.Millisecond
		a.Partitions = d.Uvarint32()
		l.all = append(l.all, a)
	}
	return l
}

func (d *decoder) delay() time.Duration {
	return time.Duration(d.UvarintMax(uint64(maxDelay.Milliseconds()))) * time.Millisecond
}

// links checks that the parent and the child topic agree on each attachment of t.
func (c *checker) links(t *Topic, catalog *catalog) {
	for _, a := range t.links.all {
		parent := catalog.topics[a.Parent]
		child := catalog.topics[a.Child]
		switch {
		case parent == nil, child == nil, !slices.Contains(parent.links.all, a), !slices.Equal(child.links.all, []Attachment{a}):
			c.tx.fail(corrupt("attachment %d of topic %q is not stored at both ends", a.Epoch, t.Name))
		case child.State != TopicDeleting && len(child.Partitions) != len(parent.Partitions):
			c.tx.fail(corrupt("topic %q and its child %q differ in partitions", parent.Name, child.Name))
		}
	}
}
