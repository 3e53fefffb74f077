package queue

import (
	"github.com/stelelog/stele/internal/feature/queue/job"
	"github.com/stelelog/stele/topic/queue"
)

// The values that users see are declared in package topic/queue.
type (
	Config     = queue.Config
	WorkConfig = queue.WorkConfig
	Message    = queue.Message
	Receipt    = queue.Receipt
	Status     = queue.Status
	Job        = queue.Job
	JobState   = queue.JobState
	DeadLetter = queue.DeadLetter
)

// The states of jobs.
const (
	JobWaiting = queue.JobWaiting
	JobLeased  = queue.JobLeased
	JobDelayed = queue.JobDelayed
	JobFailed  = queue.JobFailed
)

// The errors that users see.
var (
	ErrNotFound     = queue.ErrNotFound
	ErrExists       = queue.ErrExists
	ErrTooMany      = queue.ErrTooMany
	ErrStaleReceipt = queue.ErrStaleReceipt
)

func termsOf(m *Message) *job.Terms { return queue.Internals(m) }
