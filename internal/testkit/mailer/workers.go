package mailer

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/queue"
)

// postponeFor exceeds the delay from which a queue moves a job to its store.
const postponeFor = 62 * time.Second

var errSend = errors.New("the mail was not sent")

// Work handles jobs in one of the four ways, for a random time of up to a minute. It returns nil after that time.
func (m *Mailer) Work(ctx context.Context) error {
	shift, cancel := context.WithTimeout(ctx, m.cfg.scale(time.Second+rand.N(time.Minute)))
	defer cancel()

	var err error
	switch rand.N(4) {
	case 0:
		err = m.queue.Run(shift, m.handle)
	case 1:
		err = m.queue.Work(shift, queue.WorkConfig{Workers: 6}, m.handle)
	case 2:
		err = m.queue.Work(shift, queue.WorkConfig{Workers: 3, Prefetch: 16}, m.handle)
	default:
		for err == nil {
			err = m.receive(ctx, shift)
		}
	}

	if shift.Err() != nil {
		return ctx.Err()
	}
	return err
}

// A verdict is what a worker does with a job.
type verdict int

const (
	ack verdict = iota
	fail
	reject
	snooze
	postpone
)

// handle is the handler of Run and Work.
func (m *Mailer) handle(ctx context.Context, message stele.QueueMessage) error {
	switch m.process(ctx, message, 0) {
	case fail:
		return errSend
	case reject:
		return queue.Permanent(errSend)
	case snooze:
		return queue.Snooze(m.shortDelay())
	case postpone:
		return queue.Snooze(postponeFor)
	}
	return nil
}

// receive waits for a batch until the shift ends, and handles its jobs concurrently.
func (m *Mailer) receive(ctx, shift context.Context) error {
	messages, err := m.queue.Receive(shift, 1+rand.N(8))
	if err != nil {
		return err
	}

	var handlers errgroup.Group
	for _, message := range messages {
		handlers.Go(func() error {
			var late time.Duration
			if rand.N(30) == 0 {
				late = m.cfg.Visibility * 3 / 2
			}

			err := m.settle(ctx, message, m.process(ctx, message, late))
			if errors.Is(err, stele.ErrStaleReceipt) {
				return nil
			}
			return err
		})
	}
	return handlers.Wait()
}

func (m *Mailer) settle(ctx context.Context, message stele.QueueMessage, v verdict) error {
	switch v {
	case fail:
		return m.queue.Nack(ctx, m.shortDelay(), message)
	case reject:
		return m.queue.Reject(ctx, message)
	case snooze:
		return m.queue.Snooze(ctx, m.shortDelay(), message)
	case postpone:
		return m.queue.Snooze(ctx, postponeFor, message)
	}
	return m.queue.Ack(ctx, message)
}

func (m *Mailer) shortDelay() time.Duration { return m.cfg.scale(draw(0, rand.N(2*time.Second))) }

// process does a job, which takes longer by late, and records the intent of its verdict.
func (m *Mailer) process(ctx context.Context, message stele.QueueMessage, late time.Duration) verdict {
	job, began := decode(message.Value), time.Now()
	m.record(Event{Kind: Started, At: began, Job: job, Offset: message.Offset})

	testcluster.SleepIn(ctx, job.Takes+late)

	// Some handlers must be instant, because only those make a worker lease ahead.
	if job.Takes+late > 0 || rand.N(2) == 0 {
		until := time.Now()
		if m.queue.Extend(ctx, 100*time.Millisecond, message) == nil {
			m.record(Event{Kind: Held, Began: began, At: until, Job: job, Offset: message.Offset})
		}
	}

	switch roll := rand.N(40); {
	case job.Poison || roll < 4:
		return fail
	case roll < 7:
		return snooze
	case roll == 7 && time.Since(job.Made) < 10*time.Second: // so that the delays of one key do not add up at the end
		return postpone
	case roll == 8:
		m.record(Event{Kind: Rejecting, At: time.Now(), Offset: message.Offset})
		return reject
	}
	m.record(Event{Kind: Acking, At: time.Now(), Offset: message.Offset})
	return ack
}
