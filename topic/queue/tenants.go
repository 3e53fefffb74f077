package queue

import "github.com/stelelog/stele/storage"

// Tenants describes the tenants of a queue; see [Config.TenantHeader].
type Tenants struct {
	// List has the tenants with the most unfinished jobs first.
	List []Tenant
	// Count is the number of tenants that have unfinished jobs or are paused, whether or not List has them.
	Count int
	// Unread is the number of jobs that count for no tenant, because the partition's leader has not read them yet.
	// It is 0 unless the leader is new, or the backlog exceeds its memory.
	Unread int64
}

// A Tenant counts the unfinished jobs of one tenant.
type Tenant struct {
	Name   string
	Paused bool

	Depth   int64 // unfinished jobs, including the next two counts
	Leased  int64 // held by workers
	Delayed int64 // waiting for a retry
}

// An Explanation says why a job does not start.
type Explanation struct {
	Reason Reason
	// Behind is the offset of the job that has this job's key, if Reason is WaitsForKey.
	Behind storage.Offset
}

// A Reason is what a job waits for. If several apply, an Explanation has the first of this list.
type Reason string

// The reasons.
const (
	NotWaiting                Reason = "nothing"            // the job is finished or was never produced
	WaitsForResult            Reason = "result"             // a worker has leased it
	WaitsForDeadLetter        Reason = "dead-letter"        // it has failed, and is yet to be copied
	WaitsForResume            Reason = "pause"              // the queue is paused
	WaitsForTenantResume      Reason = "tenant-pause"       // its tenant is paused
	WaitsForRetry             Reason = "retry"              // its delay has not ended
	WaitsForLeader            Reason = "unread"             // the leader has not read it yet; see Tenants.Unread
	WaitsForKey               Reason = "key"                // an earlier job with its key is unfinished
	WaitsForTenantConcurrency Reason = "tenant-concurrency" // its tenant has reached Config.TenantConcurrency
	WaitsForTenantRate        Reason = "tenant-rate"        // its tenant has reached Config.TenantRate
	WaitsForConcurrency       Reason = "concurrency"        // the queue has reached Config.Concurrency
	WaitsForRate              Reason = "rate"               // the queue has reached Config.Rate
	WaitsForWorker            Reason = "worker"             // no worker is free, or other jobs go first
)
