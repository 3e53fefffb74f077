package group

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// An obstacle is a record that a claim cannot get past, as listed among the node's problems. It is
// guarded by Consumer.mu.
type obstacle struct {
	tracker *problem.Tracker // nil before the first report
	present bool
	offset  storage.Offset
}

// report lists the problem, unless an earlier record is in the way. It ends with the ownership of k
// at the latest.
func (o *obstacle) report(k *claim, kind *problem.Kind, offset storage.Offset, err error) {
	if !k.owned() || (o.present && o.offset < offset) {
		return
	}

	c := k.consumer
	if o.tracker == nil {
		o.tracker = c.service.env.Problems.Track(kind)
		context.AfterFunc(k.lifetime, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			o.end()
		})
	}
	o.present = true
	o.offset = offset
	o.tracker.Fail(k.subject(offset), err)
}

func (k *claim) subject(offset storage.Offset) problem.Subject {
	return problem.Subject{
		Group:     k.consumer.cfg.Group,
		Topic:     k.topic.Name,
		HasRecord: true,
		Partition: k.index,
		Offset:    int64(offset),
	}
}

func (o *obstacle) end() {
	if o.present {
		o.present = false
		o.tracker.End()
	}
}

// endPassedLocked ends the problems of the records that k has processed.
func (k *claim) endPassedLocked() {
	k.consumer.endBatchLocked()
	k.uncommitted.end()
	if k.failing.offset < k.processed.Offset {
		k.failing.end()
	}
	if k.blocked.offset < k.processed.Offset {
		k.blocked.end()
	}
}

// at reports whether the record at offset is the obstacle.
func (o *obstacle) at(offset storage.Offset) bool { return o.present && o.offset == offset }

// reportSuccess notes that the handler of r has succeeded.
func (c *Consumer) reportSuccess(r *Record) {
	if list := c.service.env.Problems; c.letters != nil {
		list.Succeeded(problem.GroupDeadLettering, claimOf(r).topicSubject())
	} else if c.cfg.ProcessTimeout != 0 {
		list.Succeeded(problem.RecordFailing, claimOf(r).subject(r.Offset))
	}
}

// reportFailure notes that the handler of r has returned an error.
func (c *Consumer) reportFailure(site *hostcall.Site, r *Record, err error) {
	text := "the handler failed"
	var snoozed, early bool
	site.Run(func() { // the error's methods are the host's code
		text = err.Error()
		_, early = errors.AsType[*metastore.ClusterVersionError](err)
		if p, ok := errors.AsType[deadletter.Postponement](err); ok && !errors.Is(err, deadletter.ErrPermanent) {
			_, snoozed = p.Postpone()
		}
	})
	if err == ErrProcessTimeout { // the claim has ended, so the node counts these
		c.service.env.Problems.Failed(problem.RecordFailing, claimOf(r).subject(r.Offset), text)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	failing := &claimOf(r).failing

	// Without retries, a snooze ends Run like any error. A wait for the cluster version has a problem of its own.
	if waits := early || (snoozed && c.cfg.retries()); !waits {
		failing.report(claimOf(r), problem.RecordFailing, r.Offset, errors.New(text))
	} else if failing.at(r.Offset) {
		failing.end()
	}
}

// reportRetry notes that the delay of r is over. The wait for a free handler, and a slow call, are no failures.
func (c *Consumer) reportRetry(r *Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if failing := &claimOf(r).failing; failing.at(r.Offset) {
		failing.tracker.Retry()
	}
}

// reportDeadLetter notes that a record of k was given up.
func (run runner) reportDeadLetter(k *claim, cause error) {
	text := "the handler failed"
	run.site.Run(func() { text = cause.Error() })
	run.service.env.Problems.Failed(problem.GroupDeadLettering, k.topicSubject(), text)
}

func (k *claim) topicSubject() problem.Subject {
	return problem.Subject{Group: k.consumer.cfg.Group, Topic: k.topic.Name}
}

// maxHandling is how long the application may take over records, if there is no Config.ProcessTimeout, before
// that is a problem. It equals the default limit of a queue's job.
const maxHandling = time.Hour

// newCalls returns a watch on the application's handling of a topic's records, or of any if topic is empty.
func (c *Consumer) newCalls(topic string) *problem.Calls {
	list := c.service.env.Problems
	limit := maxHandling
	if c.cfg.ProcessTimeout != 0 {
		limit = c.cfg.ProcessTimeout + c.cfg.RevokeTimeout
		if c.cfg.DeadLetter != "" && topic != "" {
			list = nil // dispatcher.watch reports such a call, with its record
		}
	}
	return list.Calls(problem.Subject{Worker: "group " + c.cfg.Group, Group: c.cfg.Group, Topic: topic}, limit)
}

var errUncommitted = errors.New("the program keeps calling Poll, and has not committed the records that it got")

// reportUncommittedLocked notes that the application polls again, if it has left records of k uncommitted.
func (k *claim) reportUncommittedLocked() {
	if k.processed.Before(k.delivered) && !k.uncommitted.present && !k.pausedLocked() {
		k.uncommitted.report(k, problem.GroupNotCommitting, max(k.processed.Offset, 0), errUncommitted)
	}
}

// beginBatch notes that Poll hands records to the application.
func (c *Consumer) beginBatch() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.drivers == 0 && !c.mu.closing { // a transactor's calls are watched one by one
		c.mu.inBatch = true
		c.batches.Begin()
	}
}

// endBatchLocked notes that the application has shown life since the last Poll.
func (c *Consumer) endBatchLocked() {
	if c.mu.inBatch {
		c.mu.inBatch = false
		c.batches.End()
	}
}
