package queue

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/feature/queue/job"
)

// Permanent wraps the error of a handler so that the record is not retried. It
// is dead-lettered at once or, if the queue has no dead-letter topic, discarded and
// counted in Status.Discarded. A consumer group that limits attempts treats the
// record as exhausted. Permanent(nil) is nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return &job.Verdict{Err: err, Permanent: true}
}

// RetryAfter wraps the error of a handler so that the record is retried after
// delay, without jitter. delay is limited to between 0 and 7 days. The attempt counts
// towards Config.MaxAttempts. The result is an error even if err is nil. A consumer
// group that retries follows it too, as it does Snooze.
func RetryAfter(delay time.Duration, err error) error {
	limited := min(max(delay, 0), job.MaxWait)
	if err == nil {
		err = fmt.Errorf("retry after %v", limited)
	}
	return &job.Verdict{Err: err, Delay: limited, Requested: delay}
}

// Snooze returns an error with which a handler postpones its message by delay, without using up
// an attempt and without a log entry. delay is limited to between 0 and 7 days. As with [RetryAfter],
// a longer delay is logged, and listed as the problem delay_shortened.
func Snooze(delay time.Duration) error {
	limited := min(max(delay, 0), job.MaxWait)
	return &job.Verdict{
		Err:       fmt.Errorf("snoozed for %v", limited),
		Delay:     limited,
		Requested: delay,
		Snooze:    true,
	}
}
