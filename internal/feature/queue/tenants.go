package queue

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/queue/lanes"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/queue"
)

const (
	// listedTenants bounds the names in a call of Tenants, and the tenants in its result that are not paused.
	listedTenants = 1000
	// cancelBytes is about the most that the offsets of one queuestate.CancelSet take.
	cancelBytes = 256 << 10
)

var errBacklogUnread = raftlog.Retry(errors.New("other tenants' jobs keep the partition's leader from reading the rest of the backlog; " +
	"see the problem backlog_too_large"))

// checkTenants returns the reason that a call on tenants cannot start.
func (q *Queue) checkTenants(ctx context.Context) error {
	if err := q.service.check(ctx); err != nil {
		return err
	}
	return q.service.require(ctx, since.FlowControl)
}

// annotateTenants is annotate for a call on tenants.
func (q *Queue) annotateTenants(err *error, action string) {
	if errors.Is(*err, queuestate.ErrNoTenants) {
		*err = invalid.Field("QueueConfig.TenantHeader", `""`, "the name of a header, for a call on tenants")
	}
	q.annotate(err, action)
}

// PauseTenant implements stele.Queue.PauseTenant.
func (q *Queue) PauseTenant(ctx context.Context, name string) (err error) {
	defer q.annotateTenants(&err, "pause a tenant of")
	return q.setTenantPaused(ctx, queuestate.PauseTenant, name)
}

// ResumeTenant implements stele.Queue.ResumeTenant.
func (q *Queue) ResumeTenant(ctx context.Context, name string) (err error) {
	defer q.annotateTenants(&err, "resume a tenant of")
	return q.setTenantPaused(ctx, queuestate.ResumeTenant, name)
}

func (q *Queue) setTenantPaused(ctx context.Context, kind queuestate.Kind, name string) error {
	if err := q.checkTenants(ctx); err != nil {
		return err
	}
	_, err := q.service.change(ctx, q.home, queuestate.Op{Kind: kind, Queue: q.id, Cause: lanes.TenantName(name)})
	return err
}

// Tenants implements stele.Queue.Tenants.
func (q *Queue) Tenants(ctx context.Context, names []string) (all queue.Tenants, err error) {
	defer q.annotateTenants(&err, "list the tenants of")
	if len(names) > listedTenants {
		return all, invalid.Field("the number of names", len(names), "0 to 1000")
	}
	if err := q.checkTenants(ctx); err != nil {
		return all, unchanged(err)
	}

	request := newRequest(queuestate.V6, q.home, arguments{}, queuestate.Op{Kind: kindTenants, Queue: q.id})
	request.Idempotent = true
	for _, name := range names {
		request.Body = codec.AppendBytes(request.Body, lanes.TenantName(name))
	}

	response, err := q.service.host.Call(ctx, request)
	if err != nil {
		return all, unchanged(err)
	}
	return decodeTenants(response)
}

func encodeTenants(all queue.Tenants) []byte {
	b := codec.AppendUvarints(nil, int64(all.Count), all.Unread, int64(len(all.List)))
	for _, t := range all.List {
		b = codec.AppendUvarints(codec.AppendBool(codec.AppendBytes(b, t.Name), t.Paused), t.Depth, t.Leased, t.Delayed)
	}
	return b
}

func decodeTenants(b []byte) (queue.Tenants, error) {
	d := newDecoder(b)
	count := func() int64 { return int64(d.UvarintMax(math.MaxInt64)) }

	all := queue.Tenants{Count: int(d.UvarintMax(math.MaxInt32)), Unread: count()}
	for range d.CountMax(listedTenants+queuestate.MaxPaused, 5) {
		all.List = append(all.List, queue.Tenant{
			Name:    d.String(queuestate.MaxTenant),
			Paused:  d.Bool(),
			Depth:   count(),
			Leased:  count(),
			Delayed: count(),
		})
	}
	return all, d.End()
}

// viewTenants calls do inside flow.use, for a queue that has tenants.
func (s *server) viewTenants(id queuestate.Token, do func(*flow, *queuestate.Queue)) error {
	refusal := errIndexing
	err := s.viewQueue(id, func(q *queuestate.Queue, _, _ storage.Offset) {
		if q.Flow.TenantHeader == "" {
			refusal = queuestate.ErrNoTenants
			return
		}

		f := s.flows.all()[id]
		f.use(q, func() {
			if f.def.Flow.TenantHeader == q.Flow.TenantHeader { // or else the flow is about to be replaced
				refusal = nil
				f.sweep(q)
				do(f, q)
			}
		})
	})
	if err != nil {
		return err
	}
	return refusal
}

// serveTenants serves kindTenants.
func (s *server) serveTenants(ctx context.Context, id queuestate.Token, names []string) ([]byte, error) {
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}
	_, end, err := s.leader.Bounds()
	if err != nil {
		return nil, err
	}
	s.awaitIndex(ctx, id, end)

	var all queue.Tenants
	err = s.viewTenants(id, func(f *flow, q *queuestate.Queue) {
		all = f.index.Tenants(names, listedTenants)
		if counts := q.Counts(end); !f.covers(end) {
			all.Unread = max(int64(counts.Depth-counts.Failed)-int64(f.index.Len()), 1)
		}
	})
	return encodeTenants(all), err
}

// A cancelStage says how far one request has got with canceling a tenant's jobs. The values are on the wire.
type cancelStage byte

const (
	cancelDone    cancelStage = 0 // no job was left
	cancelMore    cancelStage = 1
	cancelBlocked cancelStage = 2 // the index has no job left, and cannot take the rest of the backlog
)

// CancelTenant implements stele.Queue.CancelTenant.
func (q *Queue) CancelTenant(ctx context.Context, name string) (n int, err error) {
	defer q.annotateTenants(&err, "cancel a tenant's jobs in")
	if err := q.checkTenants(ctx); err != nil {
		return 0, unchanged(err)
	}

	if n := q.service.knownPartitions(q.home); n > 1 { // partition 0 would not have all jobs
		return 0, errPartitions(n)
	}

	// With a fixed end, the call returns however fast jobs arrive. With that and the generation, a late duplicate of a request
	// cancels no job that is newer, or was replayed.
	op := queuestate.Op{Kind: kindCancelTenant, Queue: q.id, Cause: lanes.TenantName(name)}
	response, err := q.service.callIn(ctx, queuestate.V6, q.home, op)
	if err != nil {
		return 0, unchanged(err)
	}
	d := newDecoder(response)
	op.Items = []queuestate.Item{{Offset: queuestate.ReadOffset(d), Lease: copystate.ReadMark(d)}}
	if err := d.End(); err != nil {
		return 0, err
	}

	request := newRequest(queuestate.V6, q.home, arguments{}, op)
	request.Idempotent = true
	request.Writes = true
	for stage := cancelMore; stage == cancelMore && err == nil; {
		if response, err = q.service.host.Call(ctx, request); err != nil {
			break
		}

		d := newDecoder(response)
		stage = cancelStage(d.Byte())
		n += int(d.UvarintMax(math.MaxInt32))
		if err = d.End(); stage == cancelBlocked {
			err = errBacklogUnread
		}
	}

	if err != nil && n > 0 {
		return n, raftlog.Unknown(fmt.Errorf("only %d jobs are known to be canceled: %w", n, err))
	}
	return n, err
}

// cancelTenant serves kindCancelTenant with at most one command.
func (s *server) cancelTenant(ctx context.Context, op queuestate.Op) ([]byte, error) {
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}
	if len(op.Items) == 0 {
		var response []byte
		err := s.viewQueue(op.Queue, func(q *queuestate.Queue, _, end storage.Offset) {
			response = q.Generation.Append(codec.AppendUvarints(nil, end))
		})
		return response, err
	}

	s.awaitIndex(ctx, op.Queue, op.Items[0].Offset)

	r := &request{format: queuestate.V6, op: op}
	result, err := s.await(ctx, r)
	switch {
	case err != nil:
	case r.stage == cancelDone:
		err = s.awaitPairs(ctx, op.Queue)
	case r.op.Kind == queuestate.CancelSet && result.Canceled == 0: // the jobs are moving to disk
		err = raftlog.Retry(errors.Join(queuestate.ErrMoving, clock.Sleep(ctx, 20*time.Millisecond, nil)))
	}
	if err != nil {
		return nil, err
	}
	return codec.AppendUvarints([]byte{byte(r.stage)}, result.Canceled), nil
}

// chooseCanceled turns a request of kindCancelTenant into a queuestate.CancelSet, unless there is nothing to cancel.
func (c *committer) chooseCanceled(r *request) error {
	below := r.op.Items[0].Offset
	var sets *queuestate.Sets
	var covered bool
	var f *flow
	err := c.viewTenants(r.op.Queue, func(found *flow, _ *queuestate.Queue) {
		f = found
		sets = f.index.JobsOf(r.op.Cause, below, c.env.Admit.Limit.Quarter(cancelBytes))
		covered = f.covers(below)
	})

	switch {
	case err != nil:
		return err
	case f.def.Generation != r.op.Items[0].Lease: // a replay has ended the jobs that the caller meant
		r.stage = cancelDone
	case sets.Stored.Len()+sets.Others.Len() > 0:
		r.op = queuestate.Op{Kind: queuestate.CancelSet, Queue: r.op.Queue, Token: c.revision, Sets: sets}
		r.stage = cancelMore
	case covered:
		r.stage = cancelDone
	default:
		err = errIndexing
		c.viewFlow(f, func(st *queuestate.State, q *queuestate.Queue) {
			if f.hasShelf && (c.indexes.account(f) >= 1 || f.scanned >= st.Reach(q)) {
				r.stage = cancelBlocked
				err = nil
			}
		})
	}
	return err
}

// readNames decodes the names that follow a request of kindTenants.
func readNames(d *codec.Decoder) (names []string) {
	for d.Len() > 0 && !d.Failed() && len(names) < listedTenants {
		names = append(names, d.String(queuestate.MaxTenant))
	}
	slices.Sort(names)
	return slices.Compact(names)
}
