package fanout

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/feature/fanout/fanstate"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Attachment mirrors stele.Attachment, which documents it.
type Attachment struct {
	Parent, Child string
	Epoch         uint64
	Delay         time.Duration
	Lag           uint64
	Lost          uint64
	Partitions    []Partition
}

// Partition mirrors stele.AttachmentPartition.
type Partition struct {
	Anchor storage.Offset // first record of the attachment
	Next   storage.Offset // next record to copy
	End    storage.Offset // the parent's high watermark
	Lost   uint64
}

// Stats describes the work of the parent partitions that a node leads or has led.
type Stats struct {
	Copied uint64 // records confirmed by children
	Lost   uint64 // records removed or deleted with their topic before they were copied
	Lag    uint64 // records waiting now, summed over children
}

// Stats returns the node's statistics.
func (s *Service) Stats() Stats {
	stats := Stats{Copied: s.copied.Load(), Lost: s.lost.Load()}
	for key := range s.servers.Range {
		if status, err := key.(*server).status(); err == nil {
			stats.Lag += backlog(status)
		}
	}
	return stats
}

func backlog(s fanstate.Status) (records uint64) {
	for _, c := range s.Cursors {
		records += uint64(max(s.End-c.Position.Offset, 0))
	}
	return records
}

// List returns the attachments in which a topic is parent or child, sorted by child.
// The parent's partitions must be available; the children's need not be.
func (s *Service) List(ctx context.Context, name string) (list []Attachment, err error) {
	defer annotate(&err, "list the attachments of %.80q", name)
	ids, err := s.resolve(ctx, name)
	if err != nil {
		return nil, err
	}

	_, all := s.env.Meta.Attachments(ids[0])
	if len(all) == 0 {
		return nil, nil
	}
	newest := all[len(all)-1] // they all have the same parent
	partitions, err := s.statuses(ctx, newest.Parent, newest.Epoch)
	if err != nil {
		return nil, err
	}

	for _, stored := range all {
		a := Attachment{
			Parent: s.describe(stored.Parent).Name,
			Child:  s.describe(stored.Child).Name,
			Epoch:  stored.Epoch,
			Delay:  stored.Delay,
		}
		if a.addProgress(partitions) {
			list = append(list, a)
		}
	}
	slices.SortFunc(list, func(a, b Attachment) int { return strings.Compare(a.Child, b.Child) })
	return list, nil
}

// statuses returns the status of each partition of a parent, or nil for a lost one.
func (s *Service) statuses(ctx context.Context, parent storage.Incarnation, revision uint64) ([]*fanstate.Status, error) {
	responses, err := s.callAll(ctx, parent, fanstate.Request{Kind: fanstate.KindStatus, Revision: revision})
	all := make([]*fanstate.Status, len(responses))
	for p := 0; err == nil && p < len(all); p++ {
		if responses[p] != nil {
			all[p] = new(fanstate.Status)
			*all[p], err = fanstate.DecodeStatus(responses[p])
		}
	}
	if err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown {
		err = raftlog.Retry(err) // a read changes nothing
	}
	return all, err
}

// addProgress reports false if the attachment has ended meanwhile.
func (a *Attachment) addProgress(partitions []*fanstate.Status) bool {
	a.Partitions = make([]Partition, len(partitions))
	for p, status := range partitions {
		if status == nil {
			continue
		}
		i := slices.IndexFunc(status.Cursors, func(c fanstate.Cursor) bool { return c.Epoch == a.Epoch })
		if i < 0 {
			return false
		}
		c := status.Cursors[i]
		a.Partitions[p] = Partition{c.Anchor.Offset, c.Position.Offset, status.End, c.Position.Lost}
		a.Lag += uint64(status.End - c.Position.Offset)
		a.Lost += c.Position.Lost
	}
	return len(partitions) > 0
}
