package schedulestate

import (
	"context"
	"io"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Destinations returns the topics to which the scheduler in the staged topic t may deliver. It does not run the
// scheduler, so the result includes topics whose records were all delivered or canceled after a snapshot.
// unwrap returns the scheduler's part of a command of the log.
func Destinations(ctx context.Context, source tap.Source, t *metastore.Topic, unwrap func([]byte) []byte) (map[storage.Incarnation]bool, error) {
	all := destinationSet{}
	return all, rsm.Replay(ctx, source, t, all.restore, func(command []byte) { all.apply(unwrap(command)) })
}

type destinationSet map[storage.Incarnation]bool

func (s destinationSet) restore(snapshot io.Reader) error {
	return pebblestore.SnapshotKeys(snapshot, func(key []byte) bool {
		if key[0] == tableCurrent && len(key) == 1+len(storage.Incarnation{}) {
			s[storage.Incarnation(key[1:])] = true
		}
		return key[0] <= tableCurrent
	})
}

func (s destinationSet) apply(encoded []byte) {
	c, malformed := decodeCommand(encoded)
	if malformed != nil {
		return // the scheduler ignores it too
	}

	for _, it := range c.items {
		if !it.cancels() {
			s[it.Topic.Incarnation] = true
		}
	}
	for _, m := range c.moves {
		s.replace(m.From, m.To)
	}

	switch c.op {
	case opInherit:
		s.replace(c.redirect.from, c.redirect.to.Incarnation)
	case opClear:
		clear(s)
	}
}

func (s destinationSet) replace(from, to storage.Incarnation) {
	if s[from] {
		delete(s, from)
		s[to] = true
	}
}
