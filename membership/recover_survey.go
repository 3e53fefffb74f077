package membership

import (
	"encoding/hex"
	"fmt"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Survey describes a stopped node's data directory for a forced recovery. An operator collects
// one from each surviving machine as JSON and passes them to PlanRecovery.
type Survey struct {
	Version   int    `json:"survey"` // format version: 1
	Cluster   string `json:"cluster"`
	ClusterID ID     `json:"cluster_id"`
	Epoch     uint64 `json:"epoch"` // the directory's recovery epoch
	Plan      ID     `json:"plan"`  // the plan that began Epoch; zero if none or unknown

	Name  string         `json:"name"`
	Node  raftlog.NodeID `json:"node"`
	Nonce ID             `json:"nonce"` // identifies the directory's incarnation
	// Replica is the node's metadata replica.
	Replica raftlog.ReplicaID `json:"metadata_replica"`
	// SegmentBytes is the segment size that the directory was created with.
	SegmentBytes int64 `json:"segment_bytes"`

	// Fenced is a newer recovery epoch that the node has seen, or 0. PlanRecovery refuses a
	// fenced directory, because recovering it would create a second cluster with the same ID.
	// If all directories of the newer epoch are permanently lost too, an operator may set
	// Fenced to 0.
	Fenced uint64 `json:"fenced"`
	// Damaged reports that the node's metadata diverged from that of a majority of the voters;
	// see metastore.ErrStateDiverged. A recovery discards that metadata but uses the node's
	// partitions as usual.
	Damaged bool `json:"damaged,omitempty"`
	// Awaits is the ID of the plan that began epoch Fenced, if that plan includes this node but
	// was not applied to its directory. Applying it lifts the fence.
	Awaits ID `json:"awaits"`

	Logs     []raftlog.LogEnd `json:"logs"`
	Metadata SurveyedMetadata `json:"metadata"`
}

// surveyVersion is the format version that this build writes.
const surveyVersion = 1

// SurveyedMetadata is the metadata as of the last entry of a node's log.
type SurveyedMetadata struct {
	Begun   bool             `json:"begun"` // false if the node never had metadata
	Epoch   uint64           `json:"epoch"`
	Members []SurveyedMember `json:"members"`
	Topics  []SurveyedTopic  `json:"topics"`
}

// SurveyedMember is a member in a Survey.
type SurveyedMember struct {
	Node    raftlog.NodeID    `json:"node"`
	Name    string            `json:"name"`
	Nonce   ID                `json:"nonce"`
	Replica raftlog.ReplicaID `json:"replica"` // in the metadata group
	Addr    string            `json:"addr"`
}

// SurveyedTopic is a topic and the placement of its partitions.
type SurveyedTopic struct {
	Name       string              `json:"name"`
	Partitions []SurveyedPartition `json:"partitions"`
}

// SurveyedPartition is the placement of a partition.
type SurveyedPartition struct {
	Group    raftlog.GroupID     `json:"group"`
	Replicas []SurveyedReplica   `json:"replicas"` // current replicas, and any that a move is adding
	First    []raftlog.ReplicaID `json:"first"`    // the group's initial replicas
}

// SurveyedReplica is a replica of a partition.
type SurveyedReplica struct {
	Replica raftlog.ReplicaID `json:"replica"`
	Node    raftlog.NodeID    `json:"node"`
	Coming  bool              `json:"coming,omitempty"` // a move is adding the replica
}

// Surveyed converts offline metadata to its form in a Survey.
func Surveyed(o *metastore.Offline) SurveyedMetadata {
	s := SurveyedMetadata{
		Begun:   !o.ClusterID.IsZero(),
		Epoch:   o.Epoch,
		Members: []SurveyedMember{},
		Topics:  []SurveyedTopic{},
	}

	for _, m := range o.Members {
		s.Members = append(s.Members, SurveyedMember{m.Node, m.Name, ID(m.Nonce), m.Replica, m.Addr})
	}

	for _, t := range o.Topics {
		topic := SurveyedTopic{Name: t.Name}
		for _, p := range t.Partitions {
			topic.Partitions = append(topic.Partitions, surveyedPartition(p))
		}
		s.Topics = append(s.Topics, topic)
	}
	return s
}

func surveyedPartition(p metastore.Partition) SurveyedPartition {
	s := SurveyedPartition{Group: p.Group, First: p.FirstReplicas(), Replicas: []SurveyedReplica{}}
	for _, a := range p.Replicas {
		s.Replicas = append(s.Replicas, SurveyedReplica{Replica: a.Replica, Node: a.Node})
	}
	for _, a := range p.Target.Added() {
		s.Replicas = append(s.Replicas, SurveyedReplica{a.Replica, a.Node, true})
	}
	return s
}

// ID is 16 random bytes, encoded in text as 32 hexadecimal digits.
type ID [16]byte

func (id ID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText implements encoding.TextMarshaler.
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ID) UnmarshalText(text []byte) error {
	b, err := hex.DecodeString(string(text))
	if err != nil || len(b) != len(id) {
		return fmt.Errorf("membership: id %q: want %d hexadecimal digits", text, 2*len(id))
	}
	copy(id[:], b)
	return nil
}
