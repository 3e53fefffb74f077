package schedulestate

import (
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/auth"
)

// Classify reports to n what a client needs to propose a command, besides writing to the scheduler.
func Classify(n *permit.Needs, command []byte) {
	c, err := decodeCommand(command)
	if n.Fail(err) {
		return
	}
	switch c.op {
	case opAdd, opPut, opCommit:
		for _, id := range c.writes() {
			n.Topic(auth.Write, id)
		}
	case opCancel:
	case opFire, opFireAll, opSettle, opRebind, opRecur, opRecurInGaps, opInherit, opClear:
		n.MembersOnly()
	default: // the write to the scheduler has already classified the request
		n.MembersOnly()
	}
}

// Topics returns the topics that a client must be allowed to write for a command. A malformed one has none.
func Topics(command []byte) []storage.Incarnation {
	c, malformed := decodeCommand(command)
	if malformed != nil {
		return nil
	}
	return c.writes()
}

// writes returns the topic of each record that c adds.
func (c *command) writes() (topics []storage.Incarnation) {
	for _, item := range c.items {
		if !item.cancels() {
			topics = append(topics, item.Topic.Incarnation)
		}
	}
	return topics
}
