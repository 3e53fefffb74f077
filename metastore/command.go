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

// essential reports whether an encoded command is accepted even on a full disk. All are, except
// those that lead to more records. Moves are accepted because they are how a full node sheds
// data.
func essential(command []byte) bool {
	if len(command) < 2 {
		return false
	}
	switch CommandType(binary.BigEndian.Uint16(command)) {
	case typeCreateTopic, typeCreateLimited, typeCreateRetained, typeAllocateProducer, typeSeed, typeSeedRetained,
		typeCreateExtended, typeSeedExtended, typeAddPartitions, typeAttach, typeStageTopic, typeRestoreAttachment,
		typeGrowTopic, typeCreateVersion5, typeSeedVersion5:
		return false
	}
	return true
}

// decodeCommand is the inverse of encodeCommand. It returns an *UnknownCommandError for a type
// above newest.
func decodeCommand(b []byte, newest CommandType) (command, error) {
	d := newDecoder(b)
	head := d.Take(3)
	if d.Err() != nil {
		return nil, d.Err()
	}

	kind := CommandType(binary.BigEndian.Uint16(head))
	version := head[2]
	if kind == 0 || kind > newest || kind.unassigned() || version == 0 || version > commandVersion {
		return nil, &UnknownCommandError{uint16(kind), version}
	}

	c := d.command(kind)
	return c, d.End()
}

// unassigned reports whether c is a reserved number that has no command.
func (c CommandType) unassigned() bool {
	d := newDecoder(nil)
	return c != typeNoop && d.command(c).kind() == typeNoop
}

func (d *decoder) command(kind CommandType) command {
	switch kind {
	case typeGenesis:
		return d.genesis()
	case typeCreateTopic, typeCreateLimited, typeCreateRetained, typeCreateExtended, typeCreateVersion5:
		return d.createTopic(kind)
	case typeTopicDeleting:
		return topicDeleting{d.id16()}
	case typeTopicDeleted:
		return topicDeleted{d.id16()}
	case typeAllocateProducer:
		return d.allocateProducer()
	case typeSetAddress:
		return setAddress{raftlog.NodeID(d.Uvarint()), d.id16(), d.String(maxAddr)}
	case typeSetSetting:
		return d.setSetting()
	case typeSetVersion:
		return setVersion{d.Uvarint()}
	}
	return d.laterCommand(kind)
}

// laterCommand decodes the commands added after cluster version 1. It returns noop for any other
// type.
func (d *decoder) laterCommand(kind CommandType) command {
	switch kind {
	case typeAdmit:
		return d.admit()
	case typeAdmitDisposable:
		return d.admitDisposable()
	case typeHeartbeats:
		return d.heartbeats()
	case typeMarkDead:
		return d.markDead()
	case typeSetDeparture:
		return setDeparture{raftlog.NodeID(d.Uvarint()), d.id16(), d.departure()}
	case typeChangeMember:
		return d.changeMember()
	case typeRemoveMember:
		return removeMember{raftlog.NodeID(d.Uvarint())}

	case typeStartMove:
		return d.startMove()
	case typeFinishMove:
		return finishMove{d.endMove()}
	case typeCancelMove:
		return cancelMove{d.endMove()}
	case typePreferLeader:
		return preferLeader{d.id16(), d.Uvarint32(), d.Uvarint(), raftlog.ReplicaID(d.Uvarint())}

	case typeSeed, typeSeedRetained, typeSeedExtended, typeSeedVersion5:
		return d.seed(kind)
	case typeSetDeduplication:
		return d.setDeduplication()
	case typeSetRetention:
		return d.setRetention()
	case typeRetireTopic:
		return d.retireTopic()
	case typeStepTopic:
		return d.stepTopic()

	case typeRecover:
		return d.recovery()
	case typeEndHold:
		return endHold{d.UvarintMax(maxEpoch)}
	case typeHashState:
		return hashState{d.id16()}
	case typeStateAgreed:
		return d.stateAgreed()

	case typeAddPartitions:
		return addPartitions{d.id16(), d.Uvarint32()}
	case typeSetReplicas:
		return setReplicas{d.id16(), d.Uvarint32()}
	case typeCopyReplicas:
		return copyReplicas{d.id16(), d.id16()}
	case typeFinishRemoval:
		return finishRemoval{d.endMove()}

	case typeAttach:
		return attach{d.id16(), d.id16(), d.delay(), d.Uvarint()}
	case typeRestoreAttachment:
		return restoreAttachment{attach{d.id16(), d.id16(), d.delay(), d.Uvarint()}}
	case typeDetach:
		return detach{d.id16(), d.Uvarint()}

	case typeStageTopic:
		return stageTopic{d.createTopicBody()}
	case typeUpdateTopic:
		return updateTopic{d.id16(), d.config(), d.config()}
	case typeGrowTopic:
		return growTopic{addPartitions{d.id16(), d.Uvarint32()}}
	case typeSettleTopics:
		return d.settleTopics()
	case typeSwapSetting:
		return swapSetting{d.setSetting(), d.String(maxSettingValue), d.settleTopics()}

	case typeSetImpairment:
		return setImpairment{raftlog.NodeID(d.Uvarint()), Impairment(d.Byte())}
	case typeAdmitUnreached:
		return admitUnreached{d.admit()}
	case typeSetMoveStuck:
		return setMoveStuck{d.id16(), d.Uvarint32(), d.Uvarint(), d.Bool()}
	case typeSetZone:
		return setZone{raftlog.NodeID(d.Uvarint()), d.id16(), d.String(maxZoneBytes)}
	}
	return noop{}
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
