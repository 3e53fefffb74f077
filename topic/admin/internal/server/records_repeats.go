package server

import (
	"context"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
)

const (
	maxShownJobs = 1 << 16         // that a read remembers; it shows the further redrives of others again
	erasWait     = 3 * time.Second // for a partition's eras, without which a read shows all redriven jobs
)

// repeats finds the redriven jobs that one read of a partition has shown already, as the original or as an earlier
// redrive. The original may be gone or precede the read, so in any doubt a record is no repeat.
type repeats struct {
	source *ident.Source // its Reader has no name; nil if no record counts as a repeat
	from   stele.Offset  // the read has shown every original from here on
	shown  map[ident.Place]bool
}

// newRepeats returns the repeats of a read that begins at an offset.
func (s *Server) newRepeats(t *stele.Topic, partition uint32, from stele.Offset) *repeats {
	r := &repeats{from: from, shown: map[ident.Place]bool{}}
	if deadletter.SkipsRedriven(t) {
		r.source = &ident.Source{
			Reader:    ident.NewReader(ident.Queue, "", t.Incarnation, t.Name),
			Partition: ext.Partition{Incarnation: t.Incarnation, Index: partition},
			Epoch:     uint32(s.node.Internals().Meta.Epoch()),
			Host:      s.node.Internals().Topics.Internals(),
		}
	}
	return r
}

// has reports whether the next record of the read is a repeat. If not, the caller must show it.
func (r *repeats) has(ctx context.Context, at stele.Offset, record *stele.Record) bool {
	if r.source == nil || !deadletter.IsRedriven(record) {
		return false
	}

	// A redrive adds the last header, which names the queue. A mirror's copy of one has no origin in this topic.
	queue := r.source.Reader
	_, queue.Name, _ = strings.Cut(string(record.Headers[len(record.Headers)-1].Value), "/")
	origins := ident.ReadOrigins(record.Headers, queue)
	if !origins.Redriven() {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, erasWait)
	defer cancel()
	job, jobErr := ident.Delivery{Source: r.source, Offset: at, Origins: origins, Record: *record}.ID(ctx)
	local, localErr := ident.Delivery{Source: r.source, Offset: job.Offset}.ID(ctx)
	if jobErr != nil || localErr != nil {
		r.source = nil // or each redriven job would wait again
		return false
	}

	// The offset alone is not enough. That of a mirrored job is in its source, and a restore gives offsets to other records.
	if r.shown[job.Place] || (job.Place == local.Place && r.from <= job.Offset && job.Offset < at) {
		return true
	}

	if len(r.shown) < maxShownJobs {
		r.shown[job.Place] = true
	}
	return false
}
