package stele

import (
	"context"

	"github.com/stelelog/stele/topic/queue"
)

// Tenants counts the unfinished jobs of the named tenants, of which there may be up to 1,000. Without names, it lists
// the 1,000 tenants with the most jobs, and all that are paused. See QueueConfig.TenantHeader.
//
// The counts reflect the calls that have returned before. While a new leader reads the backlog, Tenants waits for up
// to half a second, and then reports the rest as Unread.
//
// Errors include ErrQueueNotFound, *InvalidError if the queue has no TenantHeader and, below cluster version 13,
// *ClusterVersionError.
func (q *Queue) Tenants(ctx context.Context, names ...string) (queue.Tenants, error) {
	return q.engine().Tenants(ctx, names)
}

// PauseTenant stops the deliveries of one tenant's jobs on all nodes, as [Queue.Pause] does for all jobs. The tenant
// need not have any. If it returns nil, a quorum has synced the pause, which lasts until ResumeTenant. The queues
// of a topic can have 4,096 paused tenants.
//
// The topic cannot delete the records that follow a paused tenant's waiting job. The problem tenant_paused is listed once
// those take 32 MiB.
//
// Its errors are those of [Queue.Tenants]. It is safe to repeat.
func (q *Queue) PauseTenant(ctx context.Context, name string) error {
	return q.engine().PauseTenant(ctx, name)
}

// ResumeTenant ends a tenant's pause, if there is one. If hundreds of its retries became due meanwhile, they can take up to
// ten minutes more, unless you call RetryNow. Its errors are those of [Queue.PauseTenant].
func (q *Queue) ResumeTenant(ctx context.Context, name string) error {
	return q.engine().ResumeTenant(ctx, name)
}

// CancelTenant cancels the unfinished jobs that a tenant has when it is called, as [Queue.Cancel] does one job.
// It returns their number, which can be too low after a lost response. If the error is nil, a quorum has synced that
// all of them are canceled. Otherwise some may be, and it is safe to repeat the call.
//
// Its errors are those of [Queue.Tenants]. It also fails if other tenants' jobs keep the leader from reading the whole
// backlog, which the problem backlog_too_large reports.
func (q *Queue) CancelTenant(ctx context.Context, name string) (n int, err error) {
	return q.engine().CancelTenant(ctx, name)
}

// Explain says what the job at an offset of a partition waits for. It reflects the calls that have returned before.
//
// Errors include ErrQueueNotFound, *InvalidError and, below cluster version 13, *ClusterVersionError.
func (q *Queue) Explain(ctx context.Context, partition uint32, offset Offset) (queue.Explanation, error) {
	return q.engine().Explain(ctx, partition, offset)
}
