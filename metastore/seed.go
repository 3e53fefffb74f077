package metastore

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/stelelog/stele/raftlog"
)

// InitialState holds the settings and topics that a new cluster starts with.
type InitialState struct {
	Settings map[string]string
	// Topics are the topics to create. A zero Incarnation is replaced by a random one.
	Topics []TopicSpec
}

// seed writes a cluster's initial state. Only the first seed has an effect, and only its result
// is true.
type seed struct {
	Settings []setSetting // sorted by key
	Topics   []createTopic
}

func (c seed) kind() CommandType {
	if slices.ContainsFunc(c.Topics, func(t createTopic) bool { return t.Config.needsVersion5() }) {
		return typeSeedVersion5
	}
	if slices.ContainsFunc(c.Topics, func(t createTopic) bool { return t.kind() == typeCreateExtended }) {
		return typeSeedExtended
	}
	for i := range c.Topics {
		if !c.Topics[i].Config.Retention.IsZero() {
			return typeSeedRetained
		}
	}
	return typeSeed
}

func (c seed) appendBody(b []byte) []byte {
	b = appendUint(b, uint64(len(c.Settings)))
	for _, s := range c.Settings {
		b = s.appendBody(b)
	}
	b = appendUint(b, uint64(len(c.Topics)))
	for _, t := range c.Topics {
		b = t.appendBody(b)
	}
	return b
}

func (d *decoder) seed(kind CommandType) (c seed) {
	for range d.Count(2) {
		c.Settings = append(c.Settings, d.setSetting())
	}
	for range d.Count(16 + 2) {
		c.Topics = append(c.Topics, d.createTopicBody())
	}
	if d.Err() == nil && c.kind() != kind {
		d.Failf("seed does not match command type %d", kind)
	}
	return c
}

func (c seed) check() error {
	for i, s := range c.Settings {
		if err := s.check(); err != nil {
			return err
		}
		if s.Value == "" || (i > 0 && c.Settings[i-1].Key >= s.Key) {
			return invalid("InitialState.Settings", s.Key, "distinct keys with values")
		}
	}

	names := map[string]bool{}
	incarnations := map[raftlog.Incarnation]bool{}
	for _, t := range c.Topics {
		if err := cmp.Or(checkTopicName(t.Name), t.check()); err != nil {
			return err
		}
		name := foldName(t.Name)
		if names[name] || incarnations[t.Incarnation] {
			return invalid("InitialState.Topics", t.Name, "distinct names and incarnations")
		}
		names[name] = true
		incarnations[t.Incarnation] = true
	}

	if n := len(c.appendBody(nil)); n > maxCommandBytes {
		return invalid("InitialState", fmt.Sprintf("%d bytes", n), "up to %d bytes, encoded", maxCommandBytes)
	}
	return nil
}

// apply is atomic. It leaves existing topics and settings unchanged.
func (c seed) apply(t *tx) (any, error) {
	if isSeeded(t) {
		return false, nil
	}

	for _, s := range c.Settings {
		if b, err := t.get(keyString(tableSetting, s.Key)); err != nil {
			t.fail(err)
		} else if b == nil {
			t.put(keyString(tableSetting, s.Key), []byte(s.Value))
		}
	}

	for _, topic := range c.Topics {
		if _, taken := t.named(topic.Name); taken {
			continue
		}
		if _, refusal := topic.apply(t); refusal != nil {
			return nil, refusal
		}
	}

	t.put([]byte{tableSeeded}, []byte{recordVersion})
	return true, nil
}

// Seeded reports whether any node has seeded the cluster. The result may be stale.
func (s *Store) Seeded() (bool, error) {
	return readCurrent(s.machine.db, isSeeded)
}

func isSeeded(t *tx) bool {
	_, seeded := record(t, []byte{tableSeeded}, func(d *decoder) bool {
		d.Version(recordVersion)
		return true
	})
	return seeded
}

// Seed atomically writes a new cluster's initial state, leaving existing topics and settings
// unchanged. It returns false if any node has seeded the cluster before. Errors are as for
// CreateTopic.
func (s *Store) Seed(ctx context.Context, state InitialState) (seeded bool, err error) {
	c := seed{}
	for _, key := range slices.Sorted(maps.Keys(state.Settings)) {
		c.Settings = append(c.Settings, setSetting{key, state.Settings[key]})
	}
	for _, spec := range state.Topics {
		if spec.Incarnation.IsZero() {
			if spec.Incarnation, err = s.randomIncarnation(); err != nil {
				return false, err
			}
		}
		c.Topics = append(c.Topics, createTopic{spec.Incarnation, spec.Name, spec.Config})
	}

	v, err := s.propose(ctx, c)
	if err != nil {
		return false, err
	}
	seeded, ok := v.(bool)
	if !ok {
		return false, errNoValue
	}
	return seeded, nil
}

// randomIncarnation generates the incarnation of a new topic.
func (s *Store) randomIncarnation() (i raftlog.Incarnation, err error) {
	if _, err := io.ReadFull(s.config.Rand, i[:]); err != nil {
		return i, raftlog.Retry(fmt.Errorf("metastore: random incarnation: %w", err))
	}
	return i, nil
}
