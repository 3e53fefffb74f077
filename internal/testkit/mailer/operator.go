package mailer

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// Operate does one random thing that an operator might do.
func (m *Mailer) Operate(ctx context.Context) error {
	switch roll := rand.N(20); {
	case roll == 0:
		return m.cancelTenant(ctx, draw(tenants...))
	case roll == 1:
		return m.RetryNow(ctx)
	case roll < 5:
		return m.pause(ctx, draw(tenants...))
	case roll < 13:
		return m.cancelOne(ctx, draw(stele.JobWaiting, stele.JobLeased, stele.JobDelayed))
	case roll < 16:
		return m.resume(ctx, draw(tenants...)) // a crash can leave a pause behind
	}
	return m.count(ctx)
}

// RetryNow ends all delays.
func (m *Mailer) RetryNow(ctx context.Context) error {
	_, err := m.queue.RetryNow(ctx, nil)
	return err
}

// pause pauses a tenant for a while, and sends it a job that nothing else would hold back.
func (m *Mailer) pause(ctx context.Context, tenant string) error {
	began := time.Now()
	if err := m.queue.PauseTenant(ctx, tenant); err != nil {
		return err
	}
	m.record(Event{Kind: Paused, Began: began, At: time.Now(), Tenant: tenant})

	testcluster.SleepIn(ctx, time.Millisecond)
	job := m.newJob(tenant)
	job.Key = ""
	if err := m.send(ctx, job); err != nil {
		return err
	}

	testcluster.SleepIn(ctx, m.cfg.scale(rand.N(8*time.Second)))
	return m.resume(ctx, tenant)
}

func (m *Mailer) resume(ctx context.Context, tenant string) error {
	call := rand.Uint64()
	m.record(Event{Kind: Resuming, At: time.Now(), Tenant: tenant, Call: call})
	if err := m.queue.ResumeTenant(ctx, tenant); err != nil {
		return err
	}

	m.record(Event{Kind: Resumed, At: time.Now(), Tenant: tenant, Call: call})
	return nil
}

func (m *Mailer) cancelTenant(ctx context.Context, tenant string) error {
	began, call := time.Now(), rand.Uint64()
	m.record(Event{Kind: CancelingTenant, At: began, Tenant: tenant, Call: call})
	if _, err := m.queue.CancelTenant(ctx, tenant); err != nil {
		return err
	}

	m.record(Event{Kind: TenantCanceled, Began: began, At: time.Now(), Tenant: tenant, Call: call})
	return nil
}

// cancelOne cancels one of the first jobs in a state, if there is any.
func (m *Mailer) cancelOne(ctx context.Context, state stele.JobState) error {
	offset := stele.NoOffset
	for job, err := range m.queue.Jobs(ctx, state) {
		if err != nil {
			return err
		}
		if offset = job.Offset; rand.N(3) == 0 {
			break
		}
	}
	if offset == stele.NoOffset {
		return nil
	}

	m.record(Event{Kind: Canceling, At: time.Now(), Offset: offset})
	canceled, err := m.queue.Cancel(ctx, 0, offset)
	if canceled && err == nil {
		m.record(Event{Kind: Canceled, At: time.Now(), Offset: offset})
	}
	return err
}

// count records the queue's own counts of leases, which include those that no handler has seen.
func (m *Mailer) count(ctx context.Context) error {
	status, err := m.queue.Status(ctx)
	if err != nil {
		return err
	}
	m.record(Event{Kind: Counted, At: time.Now(), Leased: status.Leased})

	all, err := m.queue.Tenants(ctx)
	for _, t := range all.List {
		m.record(Event{Kind: TenantCounted, At: time.Now(), Tenant: t.Name, Leased: t.Leased})
	}
	return err
}
