package metastore

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// Tables of the state, identified by the first byte of a key.
const (
	tableApplied   = 'a'
	tableCounter   = 'c'
	tableTombstone = 'd'
	tableSeeded    = 'e'
	tableFormat    = 'f'
	tableLiveness  = 'h'
	tableProducer  = 'i'
	tableCluster   = 'k'
	tableLoad      = 'l'
	tableMember    = 'm'
	tableName      = 'n'
	tableBanned    = 'o'
	tablePartition = 'p'
	tableRequests  = 'q'
	tableRemoved   = 'r'
	tableSetting   = 's'
	tableTopic     = 't'
	tableMoves     = 'v'
	tableRecovery  = 'x'
)

// tables lists all tables.
const tables = "acdefhiklmnopqrstvx"

// tablesOfVersion2 lists the tables added in cluster version 2.
const tablesOfVersion2 = "ehorvx"

func keyNode(table byte, n raftlog.NodeID) []byte {
	return binary.BigEndian.AppendUint64([]byte{table}, uint64(n))
}

func keyIncarnation(table byte, i raftlog.Incarnation) []byte {
	return append([]byte{table}, i[:]...)
}

func keyString(table byte, s string) []byte { return append([]byte{table}, s...) }

// keyName returns the key of a topic name. Names are case-insensitive.
func keyName(name string) []byte { return keyString(tableName, foldName(name)) }

// foldName folds the case of a name. Topic names are ASCII.
func foldName(name string) string { return strings.ToLower(name) }

func keyPartition(i raftlog.Incarnation, index uint32) []byte {
	return binary.BigEndian.AppendUint32(keyIncarnation(tablePartition, i), index)
}

// applied is the state machine's position in the log. It is written in the same batch as the
// entries' effects.
type applied struct {
	Index raftlog.Index
	Term  raftlog.Term
	Conf  raftlog.ConfState // as of Index
}

func (a applied) encode() []byte {
	return appendConf(appendUint(appendUint(nil, uint64(a.Index)), uint64(a.Term)), a.Conf)
}

func (d *decoder) applied() applied {
	return applied{raftlog.Index(d.Uvarint()), raftlog.Term(d.Uvarint()), d.conf()}
}

// format records what a build must support to use the state.
type format struct {
	Layout uint64
	Newest CommandType // newest type that was ever applied
}

func (f format) encode() []byte {
	return appendUint(appendUint(nil, f.Layout), uint64(f.Newest))
}

func (d *decoder) format() format {
	return format{d.Uvarint(), d.commandType()}
}

// check returns a *NewerStateError if f needs a newer layout, or a command type above newest.
func (f format) check(newest CommandType) error {
	if f.Layout > layoutVersion {
		return &NewerStateError{"layout version", f.Layout, layoutVersion}
	}
	if f.Newest > newest {
		return &NewerStateError{"newest command type", uint64(f.Newest), uint64(newest)}
	}
	return nil
}

// cluster holds the cluster's ID, recovery epoch and version.
type cluster struct {
	ID      raftlog.ClusterID
	Epoch   uint64
	Version uint64
}

func (c cluster) encode() []byte {
	b := append([]byte{recordVersion}, c.ID[:]...)
	return appendUint(appendUint(b, c.Epoch), c.Version)
}

func (d *decoder) cluster() (c cluster) {
	d.Version(recordVersion)
	return cluster{d.id16(), d.UvarintMax(maxEpoch), d.Uvarint()}
}

// load counts a member's replicas and preferred leaderships across all topics.
type load struct{ Replicas, Leads uint64 }

func (l load) encode() []byte { return appendUint(appendUint(nil, l.Replicas), l.Leads) }

func (d *decoder) load() load { return load{d.Uvarint(), d.Uvarint()} }

// configFields lists the fields of a TopicConfig that are stored as numbers. format.go has the layout.
var configFields = []configField{
	numberField(1, func(c *TopicConfig) *uint32 { return &c.Partitions }, 1, math.MaxUint32),
	numberField(2, func(c *TopicConfig) *uint32 { return &c.Replicas }, 1, math.MaxUint32),
	numberField(3, func(c *TopicConfig) *uint32 { return &c.MaxBatchBytes }, 1, math.MaxUint32),
	numberField(4, func(c *TopicConfig) *uint32 { return &c.MaxRecordBytes }, 1, math.MaxUint32),
	numberField(5, func(c *TopicConfig) *time.Duration { return &c.Retention.Age }, time.Millisecond, MaxRetentionAge),
	numberField(6, func(c *TopicConfig) *int64 { return &c.Retention.Bytes }, 1, MaxRetentionBytes),
	flagField(7, func(c *TopicConfig) *bool { return &c.Compact }),
	numberField(8, func(c *TopicConfig) *time.Duration { return &c.TombstoneAge }, time.Millisecond, MaxRetentionAge),
	numberField(9, func(c *TopicConfig) *time.Duration { return &c.MinCompactionLag }, time.Millisecond, MaxRetentionAge),
	numberField(10, func(c *TopicConfig) *time.Duration { return &c.MaxCompactionLag }, time.Millisecond, MaxRetentionAge),
	numberField(16, func(c *TopicConfig) *time.Duration { return &c.DeduplicationWindow }, time.Millisecond, maxDeduplicationWindow),
}

// fieldProperties is the only config field whose value is not a number.
const fieldProperties = 11

// A configField converts between a field of a TopicConfig and its stored number.
type configField struct {
	id    uint64
	limit uint64 // of the stored number
	get   func(*TopicConfig) uint64
	set   func(*TopicConfig, uint64)
}

// numberField describes a field that is stored as a multiple of unit, rounded up.
func numberField[T ~uint32 | ~int64](id uint64, field func(*TopicConfig) *T, unit, limit T) configField {
	return configField{
		id:    id,
		limit: uint64(limit / unit),
		get:   func(c *TopicConfig) uint64 { return uint64((*field(c) + unit - 1) / unit) },
		set:   func(c *TopicConfig, v uint64) { *field(c) = T(v) * unit },
	}
}

// flagField describes a field that is stored as 1 if it is true.
func flagField(id uint64, field func(*TopicConfig) *bool) configField {
	get := func(c *TopicConfig) uint64 {
		if *field(c) {
			return 1
		}
		return 0
	}
	return configField{id: id, limit: 1, get: get, set: func(c *TopicConfig, v uint64) { *field(c) = v == 1 }}
}

// limitsRecords reports whether c sets a record size limit below the default.
func (c TopicConfig) limitsRecords() bool {
	return c.MaxRecordBytes != 0 && c.MaxRecordBytes != MaxRecordBytes
}

func appendConfig(b []byte, c TopicConfig) []byte {
	if !c.limitsRecords() {
		c.MaxRecordBytes = 0 // builds from before the field must be able to read the default
	}

	values := map[uint64][]byte{}
	for _, f := range configFields {
		if v := f.get(&c); v != 0 {
			values[f.id] = appendUint(nil, v)
		}
	}
	if c.Properties != "" {
		values[fieldProperties] = []byte(c.Properties)
	}

	b = appendUint(b, uint64(len(values)))
	for _, id := range slices.Sorted(maps.Keys(values)) {
		b = codec.AppendBytes(appendUint(b, id), values[id])
	}
	return b
}

func (d *decoder) config() (c TopicConfig) {
	last := uint64(0)
	for range d.Count(3) { // minimum bytes per field
		id := d.Uvarint()
		if id == fieldProperties && last < id {
			last = id
			c.Properties = d.String(maxProperties)
			if c.Properties == "" {
				d.Failf("config field %d is empty", id)
			}
			continue
		}

		value := newDecoder(d.Bytes(binary.MaxVarintLen64))
		v := value.UvarintMax(MaxRetentionBytes)
		if err := value.End(); err != nil && d.Err() == nil {
			d.Failf("config field %d: %v", id, err)
		}
		if id <= last || v == 0 {
			d.Failf("config field %d is out of order or zero", id)
		}
		last = id
		d.setConfigField(&c, id, v)
	}
	return c
}

// setConfigField checks the range of the numeric field id and stores its value v in c.
func (d *decoder) setConfigField(c *TopicConfig, id, v uint64) {
	switch at := slices.IndexFunc(configFields, func(f configField) bool { return f.id == id }); {
	case at < 0:
		d.Failf("config field %d is not known", id)
	case v > configFields[at].limit:
		d.Failf("config field %d is %d", id, v)
	default:
		configFields[at].set(c, v)
	}

	if c.MaxRecordBytes == MaxRecordBytes { // see appendConfig
		d.Failf("config field %d is its default", id)
	}
}

// topicHead is a topic without its partitions, which have keys of their own.
type topicHead struct {
	State       TopicState
	Name        string
	Config      TopicConfig
	Deletion    Deletion
	MinReplicas uint32
	links       links
	staged      bool
	grownFrom   []uint32

	wasCompacted bool
}

func (t Topic) head() topicHead {
	return topicHead{t.State, t.Name, t.Config, t.Deletion, t.MinReplicas, t.links, t.staged, t.grownFrom, t.wasCompacted}
}

// topic returns the topic without its partitions.
func (t topicHead) topic(i raftlog.Incarnation) *Topic {
	return &Topic{
		Name:         t.Name,
		Incarnation:  i,
		State:        t.State,
		Config:       t.Config,
		Deletion:     t.Deletion,
		MinReplicas:  t.MinReplicas,
		links:        t.links,
		staged:       t.staged,
		grownFrom:    t.grownFrom,
		wasCompacted: t.wasCompacted,
	}
}

// version returns the oldest record version that can hold t.
func (t topicHead) version() byte {
	switch {
	case t.wasCompacted:
		return 7
	case len(t.grownFrom) > 0:
		return 6
	case t.staged:
		return 5
	case t.links.revision != 0:
		return 4
	case t.MinReplicas != 0:
		return 3
	case t.Deletion.Number != 0:
		return 2
	}
	return 1
}

func appendTopicHead(b []byte, t topicHead) []byte {
	return appendConfig(codec.AppendBytes(append(b, byte(t.State)), t.Name), t.Config)
}

func (d *decoder) topicHead() (t topicHead) {
	t.State = TopicState(d.Byte())
	if d.Err() == nil && (t.State < TopicActive || t.State > newestState) {
		d.Failf("topic state %d", t.State)
	}
	t.Name = d.String(maxNameBytes)
	t.Config = d.config()
	if t.Config.MaxRecordBytes == 0 {
		t.Config.MaxRecordBytes = MaxRecordBytes
	}
	return t
}

func (t topicHead) encode() []byte {
	version := t.version()
	b := appendTopicHead([]byte{version}, t)

	if version >= 2 {
		b = appendUint(appendUint(b, t.Deletion.Number), t.Deletion.First)
		b = appendUint(appendUint(b, uint64(t.Deletion.At)), uint64(t.Deletion.Until))
	}
	if version >= 3 {
		b = appendUint(b, uint64(t.MinReplicas))
	}
	if version >= 4 {
		b = t.links.append(b)
	}
	if version >= 6 {
		b = appendUint(codec.AppendBool(b, t.staged), uint64(len(t.grownFrom)))
		for _, n := range t.grownFrom {
			b = appendUint(b, uint64(n))
		}
	}
	return b
}

func (d *decoder) topicRecord() (t topicHead) {
	version := d.Version(topicVersion)
	t = d.topicHead()

	if version >= 2 {
		t.Deletion = Deletion{d.Uvarint(), d.Uvarint(), Stamp(d.Uvarint()), Stamp(d.Uvarint())}
	}
	if version >= 3 {
		t.MinReplicas = d.Uvarint32()
	}
	if version >= 4 {
		t.links = d.links()
	}
	t.staged = version == 5
	if version >= 6 {
		t.staged = d.Bool()
		t.grownFrom = d.grownFrom(t.Config.Partitions)
	}
	t.wasCompacted = version == 7

	if version != t.version() {
		d.Failf("a topic of version %d is encoded as version %d", t.version(), version)
	}
	if t.Deletion.Number == 0 && t.State > TopicDeleted {
		d.Failf("topic state %d without a deletion", t.State)
	}
	return t
}

// appendPartition uses record version 1 until the partition's first move, so that the first
// release can read it.
func appendPartition(b []byte, p Partition) []byte {
	version := byte(1)
	if p.Generation > 0 {
		version = 2
	}
	b = appendUint(append(b, version), uint64(p.Group))
	b = appendUint(b, uint64(len(p.Replicas)))
	for _, a := range p.Replicas {
		b = appendAssignment(b, a)
	}
	if version == 1 {
		return b
	}

	b = appendReplicas(appendUint(b, p.Generation), p.first)
	if p.Target == nil {
		return append(b, 0)
	}
	b = appendAssignment(append(b, p.Target.state()), p.Target.Add)
	b = appendUint(appendUint(b, uint64(p.Target.Remove)), uint64(p.Target.Started))
	if p.Target.Second.Replica != 0 {
		b = appendAssignment(b, p.Target.Second)
	}
	return b
}

// The states of a move in a partition's record.
const (
	moveRuns = iota + 1
	moveStuck
	pairRuns
	pairStuck
	moveWaits
)

func (t *Target) state() byte {
	switch pair := t.Second.Replica != 0; {
	case t.Waits:
		return moveWaits
	case pair && t.Stuck:
		return pairStuck
	case pair:
		return pairRuns
	case t.Stuck:
		return moveStuck
	}
	return moveRuns
}

// target reads a partition's move, which may be nil.
func (d *decoder) target() *Target {
	state := d.UvarintMax(moveWaits)
	if state == 0 {
		return nil
	}

	t := &Target{
		Add:     d.assignment(),
		Remove:  raftlog.ReplicaID(d.Uvarint()),
		Started: Stamp(d.Uvarint()),
		Stuck:   state == moveStuck || state == pairStuck,
		Waits:   state == moveWaits,
	}
	if state == pairRuns || state == pairStuck {
		if t.Second = d.assignment(); t.Second.Replica == 0 {
			d.Failf("a pair without a second replica")
		}
	}
	return t
}

func appendAssignment(b []byte, a Assignment) []byte {
	return appendUint(appendUint(b, uint64(a.Replica)), uint64(a.Node))
}

func (d *decoder) assignment() Assignment {
	return Assignment{raftlog.ReplicaID(d.Uvarint()), raftlog.NodeID(d.Uvarint())}
}

// partition reads a partition's value; its index is in the key.
func (d *decoder) partition(index uint32) Partition {
	version := d.Version(partitionVersion)
	p := Partition{Index: index, Group: raftlog.GroupID(d.Uvarint())}

	if n := d.Count(2); n > 0 {
		p.Replicas = make([]Assignment, n)
	}
	for i := range p.Replicas {
		p.Replicas[i] = d.assignment()
	}
	if version < 2 {
		return p
	}

	if p.Generation = d.Uvarint(); p.Generation == 0 {
		d.Failf("a partition of version 2 that was never moved")
	}
	p.first = d.replicas()
	p.Target = d.target()
	return p
}

func encodeTombstone(name string) []byte { return codec.AppendBytes([]byte{recordVersion}, name) }

func (d *decoder) tombstone() string {
	d.Version(recordVersion)
	return d.String(maxNameBytes)
}

// producer is a producer ID with its epoch.
type producer struct {
	ID    ProducerID
	Epoch uint32
}

func appendProducer(b []byte, p producer) []byte {
	return appendUint(appendUint(b, uint64(p.ID)), uint64(p.Epoch))
}

func (d *decoder) producer() producer { return producer{ProducerID(d.Uvarint()), d.Uvarint32()} }

// namedProducer is the record of a producer name: the latest grant and its holder's token.
type namedProducer struct {
	producer
	Token [16]byte
}

func (n namedProducer) encode() []byte {
	return append(appendProducer([]byte{recordVersion}, n.producer), n.Token[:]...)
}

func (d *decoder) namedProducer() namedProducer {
	d.Version(recordVersion)
	return namedProducer{d.producer(), d.id16()}
}

// ProducerID identifies a producer and is never reused. A named producer keeps its ID and gets
// a higher epoch at each start.
type ProducerID uint64

func (p ProducerID) String() string { return "p" + strconv.FormatUint(uint64(p), 10) }

// counter identifies an ID sequence. The values are stored in keys.
type counter byte

const (
	counterNode     counter = 'n'
	counterGroup    counter = 'g'
	counterReplica  counter = 'r'
	counterProducer counter = 'p'
)

// IDs carry the recovery epoch in their top bits, so they stay unique when a forced recovery
// rewinds a counter.
const (
	counterBits = 48
	maxCounter  = 1<<counterBits - 1
	maxEpoch    = 1<<(64-counterBits) - 1
)

// makeID combines a recovery epoch and a counter value.
func makeID(epoch, n uint64) uint64 { return epoch<<counterBits | n }

// splitID is the inverse of makeID.
func splitID(id uint64) (epoch, n uint64) { return id >> counterBits, id & maxCounter }

// firstGroup is the first group ID for partitions. Lower IDs are reserved.
const firstGroup = uint64(raftlog.MetadataGroup) + 1
