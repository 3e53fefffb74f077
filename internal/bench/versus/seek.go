package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/stelelog/stele"
)

// A Seeker finds records by the time at which they were written.
type Seeker interface {
	// FirstSince reads the first record of partition 0 that was written at t or later.
	FirstSince(ctx context.Context, t time.Time) error
}

// seek measures reads of one record from random times within a backlog.
func (r *run) seek(ctx context.Context) error {
	seeker, err := as[Seeker](r.subject)
	if err != nil {
		return err
	}

	began := time.Now()
	if _, err := r.fill(ctx); err != nil {
		return err
	}
	span := time.Since(began)

	// With a record after the span, every seek finds one.
	if err := sleep(ctx, 10*time.Millisecond); err != nil {
		return err
	}
	if err := r.firstWrite(ctx); err != nil {
		return err
	}

	return r.inTurn("Seek", func() error { return seeker.FirstSince(ctx, began.Add(rand.N(span))) })
}

func (s *steleSubject) FirstSince(ctx context.Context, t time.Time) error {
	reader, err := s.callers[s.leader(0)].NewReader(ctx, stele.TopicPartition{Topic: steleTopic}, stele.FromTime(t))
	if err != nil {
		return err
	}
	defer reader.Close()

	_, err = reader.Fetch(ctx, 1)
	return err
}

func (s *natsSubject) FirstSince(ctx context.Context, t time.Time) error {
	client := s.clients[s.leader(0)]
	consumer, err := client.CreateConsumer(ctx, s.streams[0], jetstream.ConsumerConfig{
		DeliverPolicy: jetstream.DeliverByStartTimePolicy,
		OptStartTime:  &t,
		AckPolicy:     jetstream.AckNonePolicy,
		Replicas:      1,
		MemoryStorage: true,
	})
	if err != nil {
		return err
	}

	// A consumer on another server may not be known to the client's server yet.
	for {
		if _, err := consumer.Next(); !errors.Is(err, nats.ErrNoResponders) || ctx.Err() != nil {
			return err
		}
	}
}
