package schedulestate

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/send"
	"github.com/stelelog/stele/internal/notify"
)

const (
	// maxUnsettled is how many bytes of a stream the leader delivers before it waits for them to leave the outbox.
	// It bounds what one command removes.
	maxUnsettled = 128 << 10
	// stallTime is for how long deliveries to a partition must have failed before no commit waits for them.
	stallTime = 5 * time.Second
)

// A lane is what a replica knows about a stream beyond the database.
type lane struct {
	sent      copystate.Mark // the partition has the records up to here
	unsettled int            // bytes of those that are still in the outbox
	trying    time.Time      // monotonic; of the first attempt since the last success, or zero
}

func (l lane) stalled() bool { return !l.trying.IsZero() && time.Since(l.trying) >= stallTime }

// progress lets the leader's streams run ahead of the log. One command then settles all of them. If that is lost,
// the records are sent again, and their partitions drop them. It is safe for concurrent use.
type progress struct {
	mu       sync.Mutex
	streams  *send.Group[ext.Partition] // nil unless the courier runs
	lanes    map[ext.Partition]lane
	watchers map[ext.Partition][]chan struct{}
}

// attach begins a run of the courier, or ends it if streams is nil.
func (p *progress) attach(streams *send.Group[ext.Partition]) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.streams = streams
	p.lanes = map[ext.Partition]lane{}
}

// start wakes the streams of partitions, if the courier runs.
func (p *progress) start(all []ext.Partition) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := 0; p.streams != nil && i < len(all); i++ {
		p.streams.Wake(all[i])
	}
}

func (p *progress) laneOf(to ext.Partition) lane {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lanes[to]
}

// noteAttempt records that a delivery begins.
func (p *progress) noteAttempt(to ext.Partition) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.lanes[to]; l.trying.IsZero() {
		l.trying = time.Now()
		p.lanes[to] = l
	}
}

// noteSent records a successful delivery, and returns the bytes that now await a settle command.
func (p *progress) noteSent(to ext.Partition, last copystate.Mark, bytes int) (unsettled int) {
	p.mu.Lock()
	defer p.mu.Unlock()

	l := lane{sent: last, unsettled: p.lanes[to].unsettled + bytes}
	p.lanes[to] = l
	p.wakeLocked(to)
	return l.unsettled
}

// noteSettled records that a command has removed a stream's records up to a mark.
func (p *progress) noteSettled(s Progress) {
	p.mu.Lock()
	defer p.mu.Unlock()

	to := ext.Partition{Incarnation: s.Incarnation, Index: s.Partition}
	l, ok := p.lanes[to]
	switch {
	case !ok:
	case l.sent.Compare(s.Through) > 0: // more was sent meanwhile, during one round of the log at most
		l.unsettled = 1
		p.lanes[to] = l
	case l.trying.IsZero() || l.sent != s.Through: // in the latter case, another replica has delivered
		delete(p.lanes, to)
	default:
		p.lanes[to] = lane{trying: l.trying}
	}
	p.wakeLocked(to)
}

// unsettled returns the streams that have run ahead.
func (p *progress) unsettled() (all []Progress) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for to, l := range p.lanes {
		if l.unsettled > 0 {
			all = append(all, Progress{to.Incarnation, to.Index, l.sent})
		}
	}
	return all
}

// watch returns a channel that receives when records for a partition were delivered, until stop is called.
func (p *progress) watch(to ext.Partition) (changed <-chan struct{}, stop func()) {
	p.mu.Lock()
	defer p.mu.Unlock()

	own := make(chan struct{}, 1)
	if p.watchers == nil {
		p.watchers = map[ext.Partition][]chan struct{}{}
	}
	p.watchers[to] = append(p.watchers[to], own)

	return own, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.watchers[to] = slices.DeleteFunc(p.watchers[to], func(c chan struct{}) bool { return c == own })
		if len(p.watchers[to]) == 0 {
			delete(p.watchers, to)
		}
	}
}

func (p *progress) wakeLocked(to ext.Partition) {
	for _, c := range p.watchers[to] {
		notify.Wake(c)
	}
}

// settleSent removes from the outbox what the streams have delivered.
func (s *store) settleSent(ctx context.Context) {
	all := s.progress.unsettled()
	if len(all) == 0 {
		return
	}

	ctx, cancel := clock.CancelAfter(ctx, s.env.CallTimeout)
	defer cancel()

	// Without moves, a rebind command settles many streams. After an error, the next pass repeats it.
	_ = s.propose(ctx, command{op: opRebind, progress: all})
}
