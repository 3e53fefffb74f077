package queue

import (
	"context"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// PeekConfig is like Config, but wakes no replica. Its result may be stale.
func (q *Queue) PeekConfig(ctx context.Context) (Config, error) {
	format := q.service.requestFormat(usualFormat)
	request := newRequest(format, q.home, arguments{stale: true}, queuestate.Op{Kind: kindStatus, Queue: q.id})
	request.Idempotent = true
	response, err := q.service.host.Call(ctx, request)
	if err != nil {
		return Config{}, unchanged(err)
	}

	settings, err := settingsInStatus(response, format)
	return configOf(settings), err
}

// HasLetters reports whether dead letters of q wait in a topic, which need not be its current dead-letter topic.
func (q *Queue) HasLetters(ctx context.Context, deadLetter string) (found bool, _ error) {
	source, err := q.service.deadLetterTarget(ctx, deadLetter)
	if err != nil {
		return false, err
	}

	own := metastore.Topic{Name: q.topic, Incarnation: q.home.Incarnation}
	m := q.service.newMailbox(own, queuestate.Settings{Name: q.settings.Name, DeadLetter: deadLetter}, source)
	if err := m.locate(ctx, topic.FromStart()); err != nil {
		return false, err
	}
	if err := m.prepare(ctx); err != nil {
		return false, err
	}

	err = m.list(ctx, false, func(DeadLetter) bool {
		found = true
		return false
	})
	return found, err
}
