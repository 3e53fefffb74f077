package queue

import (
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Status describes a queue. A record is settled once it is acknowledged,
// dead-lettered, discarded, canceled or removed.
type Status struct {
	// Config is the current configuration, without Start. The defaults of Visibility
	// and MaxAttempts are filled in; default retry delays are 0.
	Config Config
	// Paused reports whether the queue is paused; see stele.Queue.Pause.
	Paused bool

	Depth     int64         // unsettled records, including the next three counts
	Leased    int64         // held by workers
	Delayed   int64         // waiting after a Nack or Snooze
	Failed    int64         // waiting to be copied to the dead-letter topic
	OldestAge time.Duration // since the oldest unsettled record was appended, even if it is postponed to disk

	// Totals since the queue was created.
	Acked        int64
	DeadLettered int64
	Removed      int64 // deleted from the topic first, as by Retention.Bytes
	Discarded    int64 // failed with a Permanent error while there was no dead-letter topic
	Canceled     int64
}

// A JobState says what an unsettled record waits for.
type JobState string

// The states of jobs. Status counts them.
const (
	JobWaiting JobState = "waiting" // for a worker
	JobLeased  JobState = "leased"  // held by a worker
	JobDelayed JobState = "delayed" // for a retry
	JobFailed  JobState = "failed"  // to be copied to the dead-letter topic
)

// A Job is a record that a queue has not settled. The caller owns it.
type Job struct {
	topic.Record // zero if it was deleted from the topic during a lease
	Partition    uint32
	Offset       storage.Offset
	Attempts     int       // deliveries so far, except snoozed ones
	Until        time.Time // the end of its lease or delay, approximately; zero without one
	// Error is the first 512 bytes of the last error of the job's handler, or else says that its lease has
	// expired. From cluster version 12, it is stored with the job. A partition stores up to 3 MiB of errors
	// for the jobs that are not postponed to disk.
	Error string
}

// A DeadLetter is a record that a queue has copied to its dead-letter topic. The caller owns it.
//
// In that topic, the record has these headers:
//
//	stele-topic, stele-partition, stele-offset, stele-queue  where the job came from
//	stele-attempts  the number of deliveries
//	stele-reason    rejected or exhausted
//	stele-error     the first 512 bytes of the last attempt's error, or that its lease expired
type DeadLetter struct {
	topic.Record                // without the headers that the queue added
	Offset       storage.Offset // in partition 0 of the dead-letter topic
	Origin       topic.Position // in the queue's topic
	// Time is when the letter was appended to the dead-letter topic. That is when the job failed,
	// unless the topic was unavailable then.
	Time     time.Time
	Attempts int
	Rejected bool   // by a worker; otherwise its attempts were exhausted
	Error    string // of the last attempt, if the worker gave one or its lease expired
	// Redriven reports that the letter no longer waits: it was sent back, unless Discarded is set too.
	Redriven bool
	// Discarded reports that it was given up. Each partition remembers this for its last 1,024 runs of letters.
	Discarded bool
}
