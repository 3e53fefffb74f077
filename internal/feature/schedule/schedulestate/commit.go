package schedulestate

import (
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
)

// Commit returns the command that a key-value store applies together with its keys. It is like Put, but
// an item without a topic cancels its ID, and one without a time goes straight to the outbox. It needs
// cluster version 12.
func Commit(items []Item, now uint64) []byte {
	return command{op: opCommit, items: items, wall: now}.encode()
}

// Clear returns the command that removes all records. It needs cluster version 12.
func Clear() []byte { return command{op: opClear}.encode() }

// cancels reports whether an item of a commit only removes the timer with its ID.
func (it *Item) cancels() bool { return it.Topic == Topic{} }

// DueNow reports whether an item of a commit needs no timer.
func (it *Item) DueNow() bool { return !it.cancels() && it.At == 0 && it.Delay == 0 && it.Repeat == "" }

func (it Item) appendToCommit(b []byte) []byte {
	b = codec.AppendBool(b, !it.cancels())
	if it.cancels() {
		return codec.AppendBytes(b, it.ID)
	}
	return it.appendWithRule(b)
}

func readItemOfCommit(d *codec.Decoder) Item {
	if d.Bool() {
		return readItemWithRule(d)
	}
	return Item{ID: d.String(MaxID)}
}

// onlyProduces reports whether a command adds to the outbox and touches no timer.
func (c *command) onlyProduces() bool {
	return c.op == opCommit && !slices.ContainsFunc(c.items, func(it Item) bool { return !it.DueNow() || it.ID != "" })
}

// onlyCancels reports whether a command is a commit that adds no record.
func (c *command) onlyCancels() bool {
	return c.op == opCommit && !slices.ContainsFunc(c.items, func(it Item) bool { return !it.cancels() })
}

// commit applies the items of a commit in order, and returns the partitions of those that are due, each once.
func (s *step) commit(c command) (targets []ext.Partition) {
	if s.direct == nil {
		s.direct = s.newFiring()
	}
	s.direct.mark = s.firstMark()

	for i := range c.items {
		switch it := &c.items[i]; {
		case it.cancels():
			if s.remove(it.ID) {
				s.head.Canceled++
			}

		case it.DueNow():
			// As in an add, the item replaces a waiting one.
			if it.ID != "" {
				s.remove(it.ID)
			}
			to := s.direct.add(s.address(it.Topic), s.direct.mark.Append(nil), it.body())
			if !slices.Contains(targets, to) {
				targets = append(targets, to)
			}

		case it.Repeat != "":
			s.declare(*it, c.wall)

		default:
			s.add(it, 0)
		}
	}
	return targets
}

// clear removes all records. The serial numbers go on, and so does the time of the last fire command.
func (s *step) clear() {
	for _, table := range []byte{tableCurrent, tableDestinations, tableGaps, tableIDs, tableOutbox, tableStreams, tableTimers} {
		s.writes.DeleteRange([]byte{table}, []byte{table + 1})
	}
	s.head = header{serial: s.head.serial, fired: s.head.fired}
}
