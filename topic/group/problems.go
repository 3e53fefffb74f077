package group

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/internal/problem"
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
		context.AfterFunc(k.life, func() {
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
	if k.failing.offset < k.processed.Offset {
		k.failing.end()
	}
	if k.blocked.offset < k.processed.Offset {
		k.blocked.end()
	}
}

// reportFailure notes that the handler of r has failed.
func (c *Consumer) reportFailure(site *hostcall.Site, r *Record, err error) {
	text := "the handler failed"
	site.Run(func() { text = err.Error() }) // the error's methods are the host's code
	c.mu.Lock()
	defer c.mu.Unlock()
	r.claim.failing.report(r.claim, problem.RecordFailing, r.Offset, errors.New(text))
}
