package release

import (
	"bytes"
	"fmt"
	"io"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/state"
)

// What fixtures have since release 0.3.0, with cluster version 5. Unless noted, each topic
// has one partition.
const (
	// Store names a state machine, a key-value store, a set of leases and a scheduler. Each
	// has snapshots, and commands after the last one.
	//
	//	machine    a Journal of Command(0) to Command(Few-1)
	//	key-value  KeptKey and, with a TTL of a year, LastingKey; no DeletedKey; ExpiredKey, with a TTL of an hour
	//	leases     Lease is held by Holder with a TTL of an hour, and its token is in TokenKey
	//	scheduler  Record(RemindersTopic, 0, i) is delivered for 0, due in an hour for 1, due in a year
	//	           with the ID WaitingID for 2, and canceled for 3
	Store          = "app"
	KeptKey        = "kept"
	LastingKey     = "lasting"
	DeletedKey     = "deleted"
	ExpiredKey     = "expired"
	TokenKey       = "token"
	Lease          = "leader"
	Holder         = "a"
	RemindersTopic = "reminders"
	WaitingID      = "next-year"

	// PaymentsTopic has Few records with their keys as message IDs, all in partition 0. It
	// grew to two partitions afterwards.
	PaymentsTopic = "payments"

	// UpdatedTopic was created with defaults, and then given the settings of Update.
	UpdatedTopic = "updated"

	// JobsTopic has the queue Queue with JobsConfig, whose records are in these states:
	//
	//	0  postponed for PostponeFor, and deleted from the topic
	//	1  failed with JobError, copied to FailedTopic, and redriven as record 3
	//	2  acknowledged
	//	3  not delivered yet
	JobsTopic   = "jobs"
	FailedTopic = "failed"
	JobError    = "no such customer"
	PostponeFor = 12 * time.Hour

	// KafkaGroup has a Kafka client as its member, which committed offset 1 of PaymentsTopic
	// with its generation and member ID as metadata.
	KafkaGroup = "Kafka clients: billing"

	// HeldTopic has Few records, which a backup that never finished holds.
	HeldTopic = "held"

	// MovingTopic has one replica, and a stuck move to the node that was down.
	MovingTopic = "moving"

	// LargeTopic has LargeRecord(0) to LargeRecord(Large-1). They were written last, so that
	// the journals of a crashed cluster have only references to some of them.
	LargeTopic = "large"
	Large      = 16
)

// The backups of all topics. The full one was taken when those above were empty. The
// increment lacks LargeTopic's records, the hold, the move and KafkaGroup's member.
const (
	WholeBackup    = "whole.bak"
	WholeIncrement = "whole-increment.bak"
)

// JobsConfig is the configuration of the queue of JobsTopic, as changed by SetConfig.
var JobsConfig = stele.QueueConfig{
	Visibility:     time.Minute,
	DeadLetter:     FailedTopic,
	MaxAttempts:    4,
	RetryDelay:     2 * time.Second,
	MaxRetryDelay:  time.Hour,
	Timeout:        10 * time.Minute,
	DeleteFinished: true,
}

// Update makes the changes that UpdatedTopic went through.
func Update(c *stele.TopicConfig) {
	c.Compact = true
	c.TombstoneAge = 48 * time.Hour
	c.MinCompactionLag = time.Minute
	c.MaxCompactionLag = time.Hour
	c.Retention = Retention
	c.MaxRecordBytes = 4096
	c.Properties = "compression.type=gzip\n"
}

// LargeRecord returns the record of LargeTopic at an offset. It has 10 KB.
func LargeRecord(offset int) stele.Record {
	r := Record(LargeTopic, 0, offset)
	r.Value = bytes.Repeat(fmt.Appendf(nil, "<large %02d>", offset), 1000)
	return r
}

// Command returns a command of the state machine. Two of them cause a snapshot.
func Command(i int) []byte { return bytes.Repeat([]byte{'a' + byte(i)}, 600) }

// A Journal is a state machine that concatenates its commands.
type Journal struct{ Text []byte }

func (j *Journal) Apply(e state.Entry) (int, error) {
	j.Text = append(j.Text, e.Command...)
	return len(j.Text), nil
}

func (j *Journal) Snapshot() (io.WriterTo, error) { return bytes.NewReader(j.Text), nil }

func (j *Journal) Restore(r io.Reader) (err error) {
	j.Text, err = io.ReadAll(r)
	return err
}
