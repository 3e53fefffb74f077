package metastore

import (
	"encoding/binary"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// command is one change to the metadata. Its effect depends only on the command and the state.
// Nondeterministic inputs, such as time and random IDs, are chosen by the proposer and carried
// in the command.
type command interface {
	kind() CommandType
	// appendBody appends the encoding that follows the header.
	appendBody(b []byte) []byte
	// check returns an *InvalidError if the command is invalid in every state.
	check() error
	// apply writes the command's effects to t. An error rejects the command and discards those
	// writes.
	apply(t *tx) (any, error)
}

func encodeCommand(c command) []byte {
	b := binary.BigEndian.AppendUint16(nil, uint16(c.kind()))
	return c.appendBody(append(b, commandVersion))
}

// decodeCommand is the inverse of encodeCommand. It returns an *UnknownCommandError for a type
// above newest.
func decodeCommand(b []byte, newest CommandType) (command, error) {
	d := newDecoder(b)
	head := d.Take(3)
	if d.Err() != nil {
		return nil, d.Err()
	}

	kind := typeOf(head)
	version := head[2]
	if kind > newest || kind.unassigned() || version == 0 || version > commandVersion {
		return nil, &UnknownCommandError{uint16(kind), version}
	}

	_, c := d.command(kind)
	return c, d.End()
}

// wrapped decodes a whole command inside another. allowed must reject the types that wrap commands,
// which bounds the recursion.
func (d *decoder) wrapped(allowed func(rules) bool) command {
	head := d.Take(3)
	if d.Err() != nil {
		return noop{}
	}

	kind := typeOf(head)
	if !allowed(kind.rules()) || head[2] != commandVersion {
		d.Failf("command type %d version %d inside another command", kind, head[2])
		return noop{}
	}

	_, c := d.command(kind)
	return c
}

// noop changes only the applied index.
type noop struct{}

func (noop) kind() CommandType          { return typeNoop }
func (noop) appendBody(b []byte) []byte { return b }
func (noop) check() error               { return nil }
func (noop) apply(*tx) (any, error)     { return nil, nil }

// createTopic carries only the desired configuration. Placement and IDs are decided at apply,
// so the proposal cannot become stale and the proposer need not know the members.
type createTopic struct {
	Incarnation raftlog.Incarnation
	Name        string
	Config      TopicConfig
}

// kind returns the oldest command type that can express c. Each newer setting has its own type,
// so that an older build stops instead of ignoring the setting, and can still apply commands
// that do not use it.
func (c createTopic) kind() CommandType {
	switch {
	case c.Config.needsVersion5():
		return typeCreateVersion5
	case c.Config.Compact || c.Config.TombstoneAge != 0 || isSystemName(c.Name):
		return typeCreateExtended
	case !c.Config.Retention.IsZero():
		return typeCreateRetained
	case c.Config.limitsRecords():
		return typeCreateLimited
	}
	return typeCreateTopic
}

func (d *decoder) createTopic(kind CommandType) createTopic {
	c := d.createTopicBody()
	if d.Err() == nil && c.kind() != kind {
		d.Failf("config %+v does not match command type %d", c.Config, kind)
	}
	return c
}

func (d *decoder) createTopicBody() createTopic {
	return createTopic{Incarnation: d.id16(), Name: d.String(maxNameBytes), Config: d.config()}
}

func (c createTopic) appendBody(b []byte) []byte {
	return appendConfig(codec.AppendBytes(append(b, c.Incarnation[:]...), c.Name), c.Config)
}

func (c createTopic) check() error {
	if c.Incarnation.IsZero() {
		return invalid("TopicSpec.Incarnation", c.Incarnation, "not zero")
	}
	if err := checkStoredName(c.Name); err != nil {
		return err
	}
	return c.Config.check()
}

// topicDeleting starts the deletion of a topic.
type topicDeleting struct{ Incarnation raftlog.Incarnation }

func (topicDeleting) kind() CommandType            { return typeTopicDeleting }
func (c topicDeleting) appendBody(b []byte) []byte { return append(b, c.Incarnation[:]...) }
func (topicDeleting) check() error                 { return nil }

// topicDeleted removes a topic whose partitions are sealed, and frees its name.
type topicDeleted struct{ Incarnation raftlog.Incarnation }

func (topicDeleted) kind() CommandType            { return typeTopicDeleted }
func (c topicDeleted) appendBody(b []byte) []byte { return append(b, c.Incarnation[:]...) }
func (topicDeleted) check() error                 { return nil }

// allocateProducer allocates a producer ID, or the next epoch of a named producer. It is a
// compare-and-swap on the epoch that the proposer holds, so a duplicate grants no second epoch.
// A duplicate without a name only wastes an ID.
type allocateProducer ProducerRequest

const maxProducerName = 255

func (allocateProducer) kind() CommandType { return typeAllocateProducer }

func (c allocateProducer) appendBody(b []byte) []byte {
	b = append(codec.AppendBytes(b, c.Name), c.Token[:]...)
	if !c.Holds {
		return append(b, 0)
	}
	return appendUint(append(b, 1), uint64(c.Held))
}

func (d *decoder) allocateProducer() (c allocateProducer) {
	c.Name = d.String(maxProducerName)
	c.Token = d.id16()
	c.Holds = d.Bool()
	if c.Holds {
		c.Held = d.Uvarint32()
	}
	return c
}

func (c allocateProducer) check() error {
	switch {
	case len(c.Name) > maxProducerName:
		return invalid("ProducerRequest.Name", c.Name, "up to %d bytes", maxProducerName)
	case c.Name != "" && c.Token == [16]byte{}:
		return invalid("ProducerRequest.Token", "zero", "random bytes for a named producer")
	}
	return nil
}

// setAddress changes a member's address. The nonce identifies the node's incarnation.
type setAddress struct {
	Node  raftlog.NodeID
	Nonce raftlog.Nonce
	Addr  string
}

func (setAddress) kind() CommandType { return typeSetAddress }
func (c setAddress) check() error    { return checkAddr(c.Addr) }

func (c setAddress) appendBody(b []byte) []byte {
	return codec.AppendBytes(append(appendUint(b, uint64(c.Node)), c.Nonce[:]...), c.Addr)
}

// setSetting changes a cluster-wide setting.
type setSetting struct{ Key, Value string }

func (setSetting) kind() CommandType { return typeSetSetting }

func (c setSetting) appendBody(b []byte) []byte {
	return codec.AppendBytes(codec.AppendBytes(b, c.Key), c.Value)
}

func (d *decoder) setSetting() setSetting {
	return setSetting{d.String(maxSettingKey), d.String(maxSettingValue)}
}

func (c setSetting) check() error {
	if len(c.Key) < 1 || len(c.Key) > maxSettingKey {
		return invalid("Setting.Key", c.Key, "1 to %d bytes", maxSettingKey)
	}
	if len(c.Value) > maxSettingValue {
		return invalid("Setting.Value", len(c.Value), "up to %d bytes", maxSettingValue)
	}
	return nil
}

func (Genesis) kind() CommandType { return typeGenesis }

func (g Genesis) appendBody(b []byte) []byte {
	b = appendUint(append(b, g.ClusterID[:]...), g.Epoch)
	b = appendUint(b, uint64(len(g.Members)))
	for _, m := range g.Members {
		b = appendMember(b, m)
	}
	return b
}

func (d *decoder) genesis() (g Genesis) {
	g.ClusterID = d.id16()
	g.Epoch = d.Uvarint()
	for range d.Count(minMemberBytes) {
		g.Members = append(g.Members, d.member())
	}
	return g
}
