package group

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/permit"
)

// recheckRight is the interval at which a client tries a right that it has not been seen to have.
const recheckRight = 30 * time.Second

// watchLetterRight lists a problem from a client's start until it may write to its dead-letter topic.
// Otherwise only the first failed record would show that. The consumer runs meanwhile, since it
// can handle all other records.
func (c *Consumer) watchLetterRight() {
	env := c.service.env
	denied := env.Problems.Track(problem.DeadLettersDenied)
	defer denied.End()

	for wait := time.Duration(0); clock.Sleep(c.open, wait, nil) == nil; wait = recheckRight {
		t, err := env.Meta.Topic(c.cfg.DeadLetter)
		if err == nil {
			err = c.service.topics.Internals().CheckWrite(c.open, ext.Partition{Incarnation: t.Incarnation})
		}

		switch {
		case err == nil:
			return
		case permit.IsDenial(err):
			subject := problem.Subject{Group: c.cfg.Group, Topic: c.cfg.Topics[0]}
			denied.Fail(subject, fmt.Errorf("group %s, dead-letter topic %s: %w", c.cfg.Group, c.cfg.DeadLetter, err))
		}
	}
}
