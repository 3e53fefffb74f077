// Package electionlog logs the leader changes that a node observes. It writes
// from its own goroutine, so that a slow logger cannot delay raft, and
// summarizes when many partitions change at once.
package electionlog

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

const (
	// delay lets a burst of changes gather; interval separates two reports.
	delay    = 100 * time.Millisecond
	interval = time.Second
	// maxLines is the number of partitions above which a report is summarized.
	maxLines = 8
)

// Log holds at most one unreported change for each group.
type Log struct {
	log  *zap.Logger
	wake chan struct{}

	// Owned by Run.
	reported map[raftlog.GroupID]leadership
	cursor   metastore.TopicCursor
	groups   map[raftlog.GroupID]partition

	mu      sync.Mutex
	pending map[raftlog.GroupID]leadership
}

// leadership is a group's leader and term. The zero value means no leader.
type leadership struct {
	leader raftlog.ReplicaID
	term   raftlog.Term
}

type partition struct {
	topic *metastore.Topic
	*metastore.Partition
}

// change is a new leadership, with names.
type change struct {
	leadership
	group, node string
}

// New returns a Log that writes to log at INFO level.
func New(log *zap.Logger) *Log {
	return &Log{
		log:      log,
		wake:     make(chan struct{}, 1),
		pending:  map[raftlog.GroupID]leadership{},
		reported: map[raftlog.GroupID]leadership{},
		groups:   map[raftlog.GroupID]partition{},
	}
}

// Observe is a raftlog.Config.StepHook. It does not block.
func (l *Log) Observe(_ *raftlog.Core, e *raftlog.Effects) {
	if e.Status == nil {
		return
	}
	var now leadership
	if e.Status.Leader != 0 {
		now = leadership{e.Status.Leader, e.Status.Term}
	}
	l.mu.Lock()
	l.pending[e.Status.Group] = now
	l.mu.Unlock()
	notify.Wake(l.wake)
}

// Run reports changes until ctx ends.
func (l *Log) Run(ctx context.Context, meta *metastore.Store) {
	for ctx.Err() == nil {
		select {
		case <-l.wake:
		case <-ctx.Done():
		}
		_ = clock.Sleep(ctx, delay, nil)
		l.report(meta)
		_ = clock.Sleep(ctx, interval-delay, nil)
	}
}

func (l *Log) report(meta *metastore.Store) {
	l.mu.Lock()
	pending := l.pending
	l.pending = map[raftlog.GroupID]leadership{}
	l.mu.Unlock()

	l.follow(meta) // after taking pending, so groups has every live group in it
	members := meta.Members()
	update := func(group raftlog.GroupID) (now leadership, changed bool) {
		now, ok := pending[group]
		if changed = ok && now != l.reported[group]; changed {
			l.reported[group] = now
		}
		return now, changed
	}
	name := func(leader raftlog.ReplicaID, replicas []metastore.Assignment) string {
		for _, m := range members {
			if m.Replica == leader || slices.Contains(replicas, metastore.Assignment{Replica: leader, Node: m.Node}) {
				return m.Name
			}
		}
		return leader.String()
	}

	if now, changed := update(raftlog.MetadataGroup); changed {
		l.write(change{now, "metadata", name(now.leader, nil)})
	}
	var changes []change
	for _, group := range slices.Sorted(maps.Keys(pending)) {
		if p, ok := l.groups[group]; ok {
			if now, changed := update(p.Group); changed {
				replicas := slices.Concat(p.Replicas, p.Target.Added())
				changes = append(changes, change{now, fmt.Sprintf("%s/%d", p.topic.Name, p.Index), name(now.leader, replicas)})
			}
		}
	}
	if len(changes) > maxLines {
		l.summarize(changes)
		return
	}
	for _, c := range changes {
		l.write(c)
	}
}

// follow brings groups up to date, and forgets the leaders of deleted topics.
func (l *Log) follow(meta *metastore.Store) {
	changes, _ := meta.TopicChanges(&l.cursor)
	for _, c := range changes {
		for i := 0; c.New != nil && i < len(c.New.Partitions); i++ {
			p := &c.New.Partitions[i]
			l.groups[p.Group] = partition{c.New, p}
		}
		for i := 0; c.Old != nil && i < len(c.Old.Partitions); i++ {
			if group := c.Old.Partitions[i].Group; l.groups[group].topic == c.Old {
				delete(l.groups, group)
				delete(l.reported, group)
			}
		}
	}
}

func (l *Log) write(c change) {
	if c.leader == 0 {
		l.log.Info("leader lost", zap.String("group", c.group))
		return
	}
	l.log.Info("leader elected", zap.String("group", c.group), zap.String("leader", c.node), zap.Uint64("term", uint64(c.term)))
}

func (l *Log) summarize(changes []change) {
	elected := map[string]int{}
	lost := 0
	for _, c := range changes {
		if c.leader == 0 {
			lost++
		} else {
			elected[c.node]++
		}
	}
	l.log.Info("partition leaders changed", zap.Int("partitions", len(changes)), zap.Any("elected", elected), zap.Int("lost", lost))
}
