package metastore

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/raftlog"
)

// TopicState is a topic's lifecycle state.
type TopicState uint8

const (
	// TopicActive means that the topic can be read and written.
	TopicActive TopicState = 1
	// TopicDeleting means that the topic is being deleted irreversibly and its partitions are
	// being sealed. Its name is still taken.
	TopicDeleting TopicState = 2
	// TopicDeleted means that the topic is gone and its name is free. A tombstone remains for
	// its incarnation.
	TopicDeleted TopicState = 3
	// TopicRetiring means that the topic was soft-deleted and its partitions are being closed.
	// It keeps its name and can be undeleted during the grace period.
	TopicRetiring TopicState = 4
	// TopicRetired means that the topic was soft-deleted and its partitions are closed. It
	// becomes TopicDeleting when the grace period ends.
	TopicRetired TopicState = 5
	// TopicRestoring means that the topic is being undeleted and its partitions are being
	// reopened.
	TopicRestoring TopicState = 6

	newestState = TopicRestoring
)

// Kept reports whether the topic's data must be kept, because it is active or can be undeleted.
func (s TopicState) Kept() bool {
	return s == TopicActive || s == TopicRetiring || s == TopicRetired || s == TopicRestoring
}

func (s TopicState) String() string {
	switch s {
	case TopicActive:
		return "active"
	case TopicDeleting:
		return "deleting"
	case TopicDeleted:
		return "deleted"
	case TopicRetiring:
		return "retiring"
	case TopicRetired:
		return "retired"
	case TopicRestoring:
		return "restoring"
	}
	return "invalid"
}

// Limits of topics, and the defaults of TopicConfig.
const (
	// MaxPartitions is the maximum number of partitions in a topic.
	MaxPartitions = 10_000
	// MaxClusterPartitions is the maximum number of partitions in a cluster. Each is a raft
	// group on all nodes that hold it, whether open or not.
	MaxClusterPartitions = 100_000
	// MaxRecordBytes is the largest TopicConfig.MaxRecordBytes, and its default.
	MaxRecordBytes = 16 << 20

	// MinRetentionAge and MaxRetentionAge bound Retention.Age.
	MinRetentionAge = time.Second
	MaxRetentionAge = 100 * 365 * 24 * time.Hour
	// MaxRetentionBytes is the largest Retention.Bytes.
	MaxRetentionBytes = 1 << 60

	minBatchBytes     = 1 << 10
	maxBatchBytes     = 16 << 20
	defaultBatchBytes = 1 << 20
	defaultReplicas   = 3

	defaultTombstoneAge = 24 * time.Hour
	maxProperties       = 4 << 10
)

// TopicConfig configures a topic. The zero value of a field selects its default.
type TopicConfig struct {
	// Partitions is the number of partitions: 1 to 10,000, and at most 100,000 across all
	// topics. Default 1.
	Partitions uint32
	// Replicas is the replication factor: 1 to the number of members. Default 3, or the number
	// of members if that is smaller. Creation fails with ErrTooFewNodes if too many members are
	// draining. A default below 3 rises as members join; see Topic.MinReplicas.
	Replicas uint32
	// MaxBatchBytes limits the stored size of a record batch, in bytes: 1 KiB to 16 MiB.
	// Default 1 MiB.
	MaxBatchBytes uint32
	// MaxRecordBytes limits the size of a record's key, value and headers, as counted by
	// topic.Record.Size: 1 B to 16 MiB. Producers reject larger records. Default 16 MiB.
	MaxRecordBytes uint32
	// Retention controls when old records are removed. By default they are kept forever. It can
	// be changed with Store.SetRetention.
	Retention Retention
	// Compact keeps only the latest record of each key. Every record needs a key. It
	// excludes adding partitions. With Retention, old records are removed even if they are the latest.
	Compact bool
	// TombstoneAge is how long a compacted topic keeps a tombstone after removing the
	// earlier records of its key: 1 s to 100 years, rounded up to milliseconds. It
	// requires Compact. Default 24 h.
	TombstoneAge time.Duration
	// DeduplicationWindow is how long the topic remembers the message IDs given to
	// topic.Producer.ProduceOnce: 1 s to 30 days, rounded up to milliseconds. It can be changed
	// with Store.SetDeduplicationWindow. By default the topic takes no message IDs.
	DeduplicationWindow time.Duration
	// MinCompactionLag is the age below which compaction neither removes a record nor lets it
	// supersede another: up to 100 years, rounded up to milliseconds. It requires Compact. Default 0.
	MinCompactionLag time.Duration
	// MaxCompactionLag is the longest that new records wait for a compaction pass to become due:
	// MinCompactionLag to 100 years, rounded up to milliseconds. A large log may wait longer,
	// one second per MiB. If MaxCompactionLag is zero or exceeds TombstoneAge, TombstoneAge is
	// used. It requires Compact.
	MaxCompactionLag time.Duration
	// Properties is up to 4 KiB of text that is stored with the topic. Package topic/kafka keeps
	// Kafka's topic configurations in it, as lines of name=value.
	Properties string
}

// needsVersion5 reports whether c has a setting that cluster version 4 lacks.
func (c TopicConfig) needsVersion5() bool {
	compactsWithRetention := c.Compact && !c.Retention.IsZero()
	hasCompactionLag := c.MinCompactionLag != 0 || c.MaxCompactionLag != 0
	return c.DeduplicationWindow != 0 || compactsWithRetention || hasCompactionLag || c.Properties != ""
}

// Retention limits how much of each partition is kept. Records are removed when either limit is
// exceeded, and the zero value keeps everything. Records older than Age stop being served
// within seconds, and their disk space is freed later. Bytes removes whole segments
// (stele.Config.SegmentBytes), oldest first and never the active one; so does Age below cluster
// version 4.
type Retention struct {
	// Age is the minimum time that records are kept, by the clocks of a majority of the nodes:
	// 1 s to 100 years of 365 days, rounded up to milliseconds. Zero means no age limit.
	Age time.Duration
	// Bytes is the minimum amount of each partition's log that every replica keeps, in bytes on
	// disk: 1 to 1 << 60. Zero means no size limit.
	Bytes int64
}

// IsZero reports whether r keeps all records.
func (r Retention) IsZero() bool { return r == Retention{} }

// rounded returns r as it is stored, with Age rounded up to milliseconds.
func (r Retention) rounded() Retention {
	if part := r.Age % time.Millisecond; part > 0 {
		r.Age += time.Millisecond - part
	}
	return r
}

// check validates r.
func (r Retention) check() error {
	if r.Age != 0 && (r.Age < MinRetentionAge || r.Age > MaxRetentionAge) {
		return invalid("Retention.Age", r.Age, "0, or %v to %v (100 years)", MinRetentionAge, MaxRetentionAge)
	}
	if r.Bytes < 0 || r.Bytes > MaxRetentionBytes {
		return invalid("Retention.Bytes", r.Bytes, "0, or 1 to %d", int64(MaxRetentionBytes))
	}
	return nil
}

func (c TopicConfig) withDefaults(members int) TopicConfig {
	if c.Partitions == 0 {
		c.Partitions = 1
	}
	if c.Replicas == 0 {
		c.Replicas = uint32(min(defaultReplicas, members))
	}
	if c.MaxBatchBytes == 0 {
		c.MaxBatchBytes = defaultBatchBytes
	}
	if c.MaxRecordBytes == 0 {
		c.MaxRecordBytes = MaxRecordBytes
	}
	if c.Compact && c.TombstoneAge == 0 {
		c.TombstoneAge = defaultTombstoneAge
	}
	return c
}

// validate checks a config with its defaults filled in.
func (c TopicConfig) validate(members int) error {
	if c.Partitions < 1 || c.Partitions > MaxPartitions {
		return invalid("TopicConfig.Partitions", c.Partitions, "1 to %d", MaxPartitions)
	}
	if c.Replicas < 1 || uint64(c.Replicas) > uint64(members) {
		return invalid("TopicConfig.Replicas", c.Replicas, "1 to %d, the number of members that can hold one", members)
	}
	if c.MaxBatchBytes < minBatchBytes || c.MaxBatchBytes > maxBatchBytes {
		return invalid("TopicConfig.MaxBatchBytes", c.MaxBatchBytes, "%d to %d", minBatchBytes, maxBatchBytes)
	}
	if c.MaxRecordBytes < 1 || c.MaxRecordBytes > MaxRecordBytes {
		return invalid("TopicConfig.MaxRecordBytes", c.MaxRecordBytes, "1 to %d", MaxRecordBytes)
	}
	if len(c.Properties) > maxProperties {
		return invalid("TopicConfig.Properties", fmt.Sprintf("%d bytes", len(c.Properties)), "up to %d bytes", maxProperties)
	}

	if err := c.checkCompaction(); err != nil {
		return err
	}
	if err := checkDeduplicationWindow(c.DeduplicationWindow); err != nil {
		return err
	}
	return c.Retention.check()
}

func (c TopicConfig) checkCompaction() error {
	switch {
	case !c.Compact && c.TombstoneAge != 0:
		return invalid("TopicConfig.TombstoneAge", c.TombstoneAge, "0 unless Compact is set")
	case c.Compact && (c.TombstoneAge < MinRetentionAge || c.TombstoneAge > MaxRetentionAge):
		return invalid("TopicConfig.TombstoneAge", c.TombstoneAge, "%v to %v (100 years)", MinRetentionAge, MaxRetentionAge)
	case c.MinCompactionLag != 0 && (!c.Compact || c.MinCompactionLag < 0 || c.MinCompactionLag > MaxRetentionAge):
		return invalid("TopicConfig.MinCompactionLag", c.MinCompactionLag, "0, or with Compact up to %v (100 years)", MaxRetentionAge)
	case c.MaxCompactionLag != 0 && (!c.Compact || c.MaxCompactionLag < c.MinCompactionLag || c.MaxCompactionLag > MaxRetentionAge):
		return invalid("TopicConfig.MaxCompactionLag", c.MaxCompactionLag, "0, or with Compact %v to %v (100 years)",
			c.MinCompactionLag, MaxRetentionAge)
	}
	return nil
}

// check is like validate for a caller that does not know the number of members.
func (c TopicConfig) check() error {
	return c.withDefaults(math.MaxInt32).validate(math.MaxInt32)
}

// TopicSpec describes a topic to create.
type TopicSpec struct {
	Name   string
	Config TopicConfig
	// Incarnation is the unique ID of the new topic. If it is zero, CreateTopic generates one.
	// Set it to retry safely after an unknown outcome: each incarnation is created only once.
	Incarnation raftlog.Incarnation
}

// Topic describes a topic at one applied index. Its slices and pointers are shared and must not
// be modified.
type Topic struct {
	Name        string
	Incarnation raftlog.Incarnation
	State       TopicState
	Config      TopicConfig // defaults filled in
	Partitions  []Partition // sorted by index; empty if the topic is deleted
	Deletion    Deletion    // the latest soft deletion
	// MinReplicas is nonzero if Config.Replicas tracks the number of members that are not
	// draining, between MinReplicas and 3. That applies to a topic created with default replicas on
	// one or two members. MinReplicas is the number that it started with.
	MinReplicas uint32

	links     links
	staged    bool     // hidden until published; see Store.StageTopic
	grownFrom []uint32 // earlier numbers of partitions; see EarlierPartitions

	wasCompacted bool // Config.Compact has been cleared at some time
}

// Partition describes a partition and its replica assignment.
type Partition struct {
	Index uint32
	Group raftlog.GroupID
	// Replicas lists the assigned replicas, preferred leader first.
	Replicas []Assignment
	// Generation counts the changes of Replicas and Target.
	Generation uint64
	// Target is the move in progress, or nil.
	Target *Target
	// first is the group's initial configuration. It is set from the first move on.
	first []raftlog.ReplicaID
}

// Assignment places a replica on a node.
type Assignment struct {
	Replica raftlog.ReplicaID
	Node    raftlog.NodeID
}

// Target describes the replicas that a move adds and removes.
type Target struct {
	Add     Assignment        // has a new replica ID; zero if the move only removes
	Remove  raftlog.ReplicaID // one of the partition's Replicas; 0 if the move only adds
	Started Stamp
	// Stuck is set while the move makes no progress. It then does not count towards
	// MaxMoves.
	Stuck bool
	// Second is another new replica, which gets its vote together with Add; see Store.StartPair. It is
	// usually zero, and always on a client.
	Second Assignment
	// Waits is set once Add has copied the log of the partition's only replica, and follows it without a vote
	// until a third node takes a copy or the metadata has a second voter. Such a move is not in progress: it does
	// not count towards MaxMoves, Store.Moves omits it, and a client does not see it.
	Waits bool
}

// FirstReplicas returns the initial configuration of the partition's raft group, preferred
// leader first. It never changes. Only these replicas bootstrap with it, however late they
// start. A replica added by a move starts without a configuration and learns it from the
// leader.
func (p Partition) FirstReplicas() []raftlog.ReplicaID {
	if p.Generation > 0 {
		return p.first
	}
	ids := make([]raftlog.ReplicaID, len(p.Replicas))
	for i, a := range p.Replicas {
		ids[i] = a.Replica
	}
	return ids
}

// On returns the replica assigned to node, including the target of a move.
func (p Partition) On(node raftlog.NodeID) (raftlog.ReplicaID, bool) {
	for _, a := range p.Replicas {
		if a.Node == node {
			return a.Replica, true
		}
	}
	for _, a := range p.Target.Added() {
		if a.Node == node {
			return a.Replica, true
		}
	}
	return 0, false
}

// position returns the index of r in p.Replicas, or -1.
func (p Partition) position(r raftlog.ReplicaID) int {
	return slices.IndexFunc(p.Replicas, func(a Assignment) bool { return a.Replica == r })
}

// NodeAssignment is a partition replica assigned to a node.
type NodeAssignment struct {
	Topic     *Topic // shared; must not be modified
	Partition Partition
	Replica   raftlog.ReplicaID
	// Target reports whether Replica is being added by a move.
	Target bool
}

// Move returns the partition's move in progress, if any.
func (a NodeAssignment) Move() (Move, bool) { return moveOf(a.Topic.Incarnation, a.Partition) }

// maxNameBytes is the longest topic name for which storage can build directory names, including
// those in quarantine.
const maxNameBytes = 179

// checkTopicName accepts the same names as package storage, which a test verifies. They are
// portable in file names, and exclude '@' and '~', which Stele uses in its own.
func checkTopicName(name string) error {
	const allowed = "1 to 179 of A-Z a-z 0-9 . _ -, and neither . nor .."
	if len(name) < 1 || len(name) > maxNameBytes || name == "." || name == ".." {
		return invalid("Topic.Name", name, allowed)
	}

	for i := range len(name) {
		switch c := name[i]; {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '.', c == '_', c == '-':
		default:
			return invalid("Topic.Name", name, allowed)
		}
	}
	return nil
}

// systemPrefix starts the name of a system topic. It is illegal in other names.
const systemPrefix = "+"

func isSystemName(name string) bool { return strings.HasPrefix(name, systemPrefix) }

// checkStoredName is checkTopicName, but also accepts the names of system topics.
func checkStoredName(name string) error {
	if len(name) <= maxNameBytes {
		name = strings.TrimPrefix(name, systemPrefix)
	}
	return checkTopicName(name)
}

// IsSystem reports whether the topic holds the cluster's own state, or is staged by an
// unfinished restore. Applications cannot list, read, write or change such a topic.
func (t Topic) IsSystem() bool { return t.staged || isSystemName(t.Name) }

// SystemTopic returns the system topic with the given name, which must start with
// "+". If there is none, it creates one with the given number of partitions, without
// waiting for their leaders. The topic has one replica per member, up to three.
//
// It may be called concurrently on any nodes, and repeated after any error.
func (s *Store) SystemTopic(ctx context.Context, name string, partitions uint32) (Topic, error) {
	if !isSystemName(name) {
		return Topic{}, invalid("Topic.Name", name, "a name that starts with %q", systemPrefix)
	}
	if t, err := s.Topic(name); err == nil {
		return t, nil
	}

	t, err := s.create(ctx, TopicSpec{Name: name, Config: TopicConfig{Partitions: partitions}})
	if errors.Is(err, ErrTopicExists) {
		return s.FindTopic(ctx, name)
	}
	return t, err
}

// refuseSystem refuses a change to a system topic.
func (t topicHead) refuseSystem() error {
	if isSystemName(t.Name) {
		return invalid("Topic.Name", t.Name, "not a system topic")
	}
	return nil
}

// replaceLostSystemPartitions gives a new, empty raft group to each system partition
// that a forced recovery left without replicas. Deleting the topic, the remedy for
// other lost partitions, is not possible. The group starts with one replica.
func (t *tx) replaceLostSystemPartitions() error {
	for _, topic := range t.followingTopics() {
		if !isSystemName(topic.Name) {
			continue
		}

		t.readPartitions(topic)
		for i, p := range topic.Partitions {
			if len(p.Replicas) > 0 {
				continue
			}

			nodes, err := candidatesOf(t, nonDraining(t.members()), 1)
			if err != nil {
				return err
			}
			if p.Target != nil { // the move had no replica to copy from
				t.unassign(p.Target)
				t.freeSlot(p.Target)
			}

			p = placePartitions(t, nodes, TopicConfig{Partitions: 1, Replicas: 1})[0]
			p.Index = uint32(i)
			topic.Partitions[i] = p
			t.put(keyPartition(topic.Incarnation, p.Index), appendPartition(nil, p))
		}
		t.changes = append(t.changes, change{replaced: topic})
	}
	return nil
}
