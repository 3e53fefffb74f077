package backup

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/feature/fanout/fanstate"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/feature/lease/leasestate"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// This file turns the state at a cut into the frames that precede the records. cut.go finds the cut.

// frames holds frames until they are written.
type frames []frame

type frame struct {
	kind frameKind
	body []byte
}

func (f *frames) add(kind frameKind, parts ...[]byte) {
	*f = append(*f, frame{kind, slices.Concat(parts...)})
}

func (f frames) has(kind frameKind) bool {
	return slices.ContainsFunc(f, func(one frame) bool { return one.kind == kind })
}

// writeHead writes the header of b, and the state at the cut.
func (c *cutter) writeHead(b *writer) error {
	// Use the oldest version that can hold the content, so that older releases can restore it.
	b.out.version = b.header.version()
	if c.frames.has(frameLedgers) {
		b.out.version = version4
	}
	if c.clocks != nil {
		b.out.version = version5
	}
	if c.frames.has(frameMirrors) {
		b.out.version = version6
	}
	if c.frames.has(frameEras) || c.hasGenerations() {
		b.out.version = version7
	}

	err := b.out.write(frameHeader, b.header.encode())
	for i := 0; i < len(c.frames) && err == nil; i++ {
		err = b.out.write(c.frames[i].kind, c.frames[i].body)
	}
	return err
}

// noteVersion keeps stores, queues and state machines from being restored into a cluster whose replicas cannot
// apply their commands. The local metadata must be newer than the cut.
func (c *cutter) noteVersion() {
	for i, t := range c.topics {
		kind := reserved.Kind(t.Name, t.Config)
		libraryStore := kind != "" && kind != hostMachine
		if libraryStore {
			c.header.topics[i].needs = min(c.Meta.ClusterVersion(), since.NewestStoreCommands)
		}
		if leasestate.Holds(t.Name, t.Config) && c.Meta.ClusterVersion() >= since.RestoredTokens {
			c.header.topics[i].needs = max(c.header.topics[i].needs, since.RestoredTokens)
		}

		for _, v := range c.byTopic[i] {
			if v.queues != nil {
				c.header.topics[i].needs = max(c.header.topics[i].needs, v.queues.Format.ClusterVersion())
			}
		}

		// Only its log shows whether a machine has had a leader or a load, and the header precedes that.
		const leadersAndLoads = max(since.FencedCommands, since.StateLoads)
		if kind == hostMachine {
			c.header.topics[i].needs = leadersAndLoads
		}
	}
}

// resume converts a position in v to its current recovery epoch.
func (c *cutter) resume(ctx context.Context, v *view, at ext.Position) (storage.Offset, error) {
	if at.Epoch == ext.EpochOf(v.term) {
		return at.Offset, nil
	}
	err := c.bounded(ctx, func(ctx context.Context) (err error) {
		at, err = fetch.Resume(ctx, c.source, v.Partition, at)
		return err
	})
	return at.Offset, wrap(err, "read %v", v)
}

func (c *cutter) writeGroups(ctx context.Context) error {
	groups := map[string]*groupstate.Group{}
	for _, o := range c.coordinators {
		for g := range o.late.groups.Groups() {
			// Offsets come from step 1, unless a transaction in the cut may have moved them since.
			if !o.late.transactions.MayHaveAdvanced(o.early.transactions, g.Name) {
				g = o.early.groups.Group(g.Name)
			}
			if g != nil {
				groups[g.Name] = g
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(groups)) {
		var all []groupOffsets
		for _, t := range groups[name].Topics {
			views := c.topicOf(t.Incarnation)
			if views == nil {
				continue
			}

			g := groupOffsets{name, views[0].topic, slices.Repeat([]storage.Offset{-1}, len(views)), nil}
			for p, slot := range t.Slots[:min(len(t.Slots), len(views))] {
				g.setMetadata(p, slot.Metadata)

				// A backup stores no limit, but one that the start has reached amounts to an offset.
				if limit, ok := slot.Position.Limit(); ok && limit <= views[p].start {
					g.offsets[p] = limit
					continue
				}

				var err error
				if g.offsets[p], err = c.resume(ctx, views[p], slot.Position); err != nil {
					return err
				}
			}
			all = append(all, g)
		}

		slices.SortFunc(all, func(a, b groupOffsets) int { return a.topic - b.topic })
		for _, g := range all {
			c.frames.add(frameGroup, g.encode())
		}
	}
	return nil
}

func (c *cutter) writeQueues(context.Context) error {
	// A dead letter that its target has in the cut must not be sent again after a restore.
	for _, v := range c.parts {
		for stream, mark := range v.delivered.Streams() {
			if from := c.parts[stream.Source]; from != nil && from.queues != nil {
				from.queues.ConfirmDelivered(stream.Channel, mark)
			}
		}
	}

	// A change of the catalog may not have reached all partitions, and a backup must have the same queues in each.
	for _, views := range c.byTopic {
		catalog := views[0].queues
		if catalog == nil || len(catalog.Queues) == 0 {
			continue
		}
		for _, v := range views {
			if v.queues != catalog {
				v.queues.Follow(catalog, v.Index, v.start, ext.Entry{Term: v.term, Next: v.end})
			}
			c.frames.add(frameQueues, v.queues.Append(appendNumbers(nil, v.topic, int(v.Index))))
		}
	}
	return nil
}

func (c *cutter) writeAttachments(ctx context.Context) error {
	for _, stored := range c.attachments {
		parents := c.topicOf(stored.Parent)
		children := c.topicOf(stored.Child)
		if len(parents) != len(children) {
			return fmt.Errorf("%w: %v and %v", errMoving, parents[0], children[0])
		}

		a := attachment{child: children[0].topic, parent: parents[0].topic, delay: stored.Delay}
		for p, parent := range parents {
			anchor, at := copyPosition(stored, parent, children[p].fanout)
			next, err := c.resume(ctx, parent, ext.Position{Mark: at.Mark})
			if err != nil {
				return err
			}
			a.partitions = append(a.partitions, progress{min(anchor.Offset, next), next, at.Lost})
		}
		c.frames.add(frameAttachment, a.encode())
	}
	return nil
}

// copyPosition returns where an attachment began in a parent partition, and where the
// child is. Either partition may not have learned of the attachment yet.
func copyPosition(a metastore.Attachment, parent *view, child *fanstate.State) (anchor ext.Mark, at fanstate.Position) {
	anchor.Epoch = ext.EpochOf(parent.term)
	if i := slices.IndexFunc(parent.fanout.Cursors, func(c fanstate.Cursor) bool { return c.Epoch == a.Epoch }); i >= 0 {
		anchor = parent.fanout.Cursors[i].Anchor
	} else if parent.Index < a.Partitions {
		anchor.Offset = parent.end
	}
	if at, _ = child.Position(a.Epoch); at == (fanstate.Position{}) {
		at.Mark = anchor
	}
	return anchor, at
}

// writeUndelivered writes the output of transactions that their targets lack.
func (c *cutter) writeUndelivered(context.Context) error {
	for _, o := range c.coordinators {
		s := o.late.transactions
		for to := range s.Targets() {
			v := c.parts[to]
			if v == nil {
				continue
			}

			body := [][]byte{appendNumbers(nil, v.topic, int(v.Index))}
			for _, item := range s.Oldest(v.Partition, v.delivered.Last(copystate.Stream{Source: o.Partition, Channel: s.Channel()}), math.MaxInt) {
				body = append(body, item.Batch)
			}
			if len(body) > 1 {
				c.frames.add(frameUndelivered, body...)
			}
		}
	}
	return nil
}
