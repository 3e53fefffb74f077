//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// A staller is a workload whose feature stores records first and delivers them later.
type staller interface {
	// stall stores one record for each of the two topics through member i. It calls
	// s.retire before the one for s.topic can be delivered.
	stall(ctx context.Context, i int, s stalledTarget) error
	// pass delivers enough to s.other for the outbox to be trimmed past those records.
	// untrimmed describes what is left until that has happened.
	pass(ctx context.Context, i int, s stalledTarget) (untrimmed func() string, err error)
}

// A stalledTarget is a topic that retire makes unwritable, and another that stays writable.
type stalledTarget struct {
	topic, other string
	retire       func()
}

var errNotStalled = errors.New("no record was stored")

func (p *program) stallers() (all []staller) {
	for _, r := range p.running() {
		if s, ok := r.workload.(staller); ok {
			all = append(all, s)
		}
	}
	return all
}

// stallTarget checks that a record for a deleted topic blocks neither another topic nor
// the trimming of its outbox. If the deletion has a grace period, the record must arrive
// once the topic is back.
//
// Property: F4, T1, X6
func (p *program) stallTarget() {
	if !p.settles() {
		return
	}
	i, feature, final := p.helper(-1), drawFrom(p.rng, p.stallers()...), p.rng.IntN(4) == 0
	remote := p.c.Node(p.helper(i))
	ctx, cancel := context.WithTimeout(p.c.T.Context(), 10*time.Minute)
	defer cancel()
	s := stalledTarget{topic: fmt.Sprint("stalled-", len(p.script)), other: fmt.Sprint("passing-", len(p.script))}
	s.retire = func() {
		ctx, cancel := context.WithTimeout(ctx, callWithin)
		defer cancel()
		grace := 9 * 365 * 24 * time.Hour // outlasts clock jumps
		if final {
			grace = 0
		}
		p.outcome("DeleteTopic", remote.DeleteTopic(ctx, s.topic, stele.WithGrace(grace)))
	}
	p.note("    %s, written by %T at %s, deleted for good: %v", s.topic, feature, p.name(i), final)
	for _, name := range []string{s.other, s.topic} {
		p.insist(name+" exists", func(ctx context.Context, n *stele.Node) error {
			if _, err := n.CreateTopic(ctx, name, stele.TopicConfig{}); err != nil && !errors.Is(err, stele.ErrTopicExists) {
				return err
			}
			_, err := p.c.Node(i).DescribeTopic(ctx, name)
			return err
		})
	}
	err := feature.stall(ctx, i, s)
	if errors.Is(err, errNotStalled) {
		return
	}
	if final && errors.Is(err, stele.ErrTopicDeleted) { // the deletion came first, and both records were refused
		p.insist("the other record is absent", holdsRecords(s.other, 0))
	} else {
		require.NoError(p.c.T, err, "seed %d", p.seed)
		p.insist("the other record arrives", holdsRecords(s.other, 1))
	}
	if !final {
		untrimmed, err := feature.pass(ctx, i, s)
		require.NoError(p.c.T, err, "seed %d", p.seed)
		p.await(2*time.Minute, "the outbox is trimmed", untrimmed)
		p.insist("the stalled record arrives", func(ctx context.Context, n *stele.Node) error {
			_, undelete := n.UndeleteTopic(ctx, s.topic) // fails if the topic is active
			if err := holdsRecords(s.topic, 1)(ctx, n); err != nil {
				return errors.Join(err, undelete)
			}
			return nil
		})
	}
	p.insist(s.other+" is deleted", func(ctx context.Context, n *stele.Node) error {
		if err := n.DeleteTopic(ctx, s.other); !errors.Is(err, stele.ErrTopicNotFound) {
			return err
		}
		return nil
	})
}

func holdsRecords(topic string, want int) func(context.Context, *stele.Node) error {
	return func(ctx context.Context, n *stele.Node) error {
		records, err := testcluster.ReadTopic(ctx, n, topic)
		if err == nil && len(records) != want {
			return fmt.Errorf("%s has %d records", topic, len(records))
		}
		return err
	}
}
