package queue

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/lease"
)

// The outcome of these errors is Refused.
var (
	// ErrNotFound means that the queue does not exist or was deleted.
	ErrNotFound = lease.ErrNotFound
	// ErrExists means that the queue exists with a different configuration.
	ErrExists = lease.ErrExists
	// ErrTooMany means that the topic already has 64 queues.
	ErrTooMany = lease.ErrTooMany
	// ErrStaleReceipt means that a message's lease has ended: it expired, the
	// message was already acknowledged, returned or rejected, or the queue was
	// replayed.
	ErrStaleReceipt = raftlog.Refused(errors.New("stale receipt"))
)

// Config configures a queue. The zero value is valid.
type Config struct {
	// Start is where a new queue begins in each partition. The default is the
	// oldest record. Partitions added later are consumed from their start.
	Start topic.Start
	// Visibility is how long a lease lasts unless it is extended, from 100 ms to
	// 7 days. The default is 30 seconds.
	Visibility time.Duration
	// DeadLetter names another existing topic, whose partition 0 receives each
	// rejected or exhausted record exactly once. If empty, records are retried
	// until they are acknowledged.
	DeadLetter string
	// MaxAttempts is the number of deliveries after which a record is exhausted,
	// from 1 to 1,000,000. It requires DeadLetter, and then defaults to 5.
	MaxAttempts int
}

const (
	minVisibility = 100 * time.Millisecond
	maxWait       = 7 * 24 * time.Hour
)

func (c Config) settings(topicName, name string) (lease.Settings, error) {
	c.Visibility = cmp.Or(c.Visibility, 30*time.Second)
	if c.DeadLetter != "" {
		c.MaxAttempts = cmp.Or(c.MaxAttempts, 5)
	}
	s := lease.Settings{Name: name, DeadLetter: c.DeadLetter, Visibility: millis(c.Visibility), MaxAttempts: uint32(c.MaxAttempts)}
	switch {
	case c.MaxAttempts < 0 || c.MaxAttempts > 1_000_000:
		return s, invalid("QueueConfig.MaxAttempts", c.MaxAttempts, "1 to 1000000")
	case c.DeadLetter == "" && c.MaxAttempts != 0:
		return s, invalid("QueueConfig.MaxAttempts", c.MaxAttempts, "0 unless DeadLetter is set")
	case c.DeadLetter != "" && c.DeadLetter == topicName:
		return s, invalid("QueueConfig.DeadLetter", c.DeadLetter, "a topic other than the queue's")
	case c.DeadLetter != "" && storage.ValidateName(c.DeadLetter) != nil:
		return s, checkName("QueueConfig.DeadLetter", c.DeadLetter)
	}
	return s, checkWait("QueueConfig.Visibility", c.Visibility, minVisibility)
}

func checkName(field, name string) error {
	if storage.ValidateName(name) != nil {
		return invalid(field, fmt.Sprintf("%.80q", name), "1 to 179 of A-Z a-z 0-9 . _ -, and neither . nor ..")
	}
	return nil
}

func checkWait(field string, d, least time.Duration) error {
	if d < least || d > maxWait {
		return invalid(field, d, fmt.Sprintf("%v to 7 days", least))
	}
	return nil
}

func invalid(field string, value any, allowed string) error {
	return &metastore.InvalidError{Field: field, Value: fmt.Sprint(value), Allowed: allowed}
}

// millis rounds up.
func millis(d time.Duration) lease.Millis {
	return lease.Millis((d + time.Millisecond - 1).Milliseconds())
}

func duration(m lease.Millis) time.Duration { return time.Duration(m) * time.Millisecond }
