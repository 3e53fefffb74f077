// Package status defines the report that nodes exchange, and derives the cluster's problems
// from all of them. A node builds its report from memory: it needs no quorum and wakes no sleeping partition.
package status

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A Report is a node's description of itself. The field names of Report and its
// parts are part of the wire format.
type Report struct {
	standing.Facts
	Activity // set only in the response to BriefRequest

	Readiness, Reason string
	LeadsMetadata     bool
	Replicas          int
	LogBytes          int64
	DiskFree          int64
	Leaders           []Leader
	Following         []storage.GroupID // partitions with a known remote leader
	Faults            []Fault
	Moves             []Move
	Machines          []Machine `json:",omitempty"`
	Quarantine        []Quarantine
	Relays            []string      `json:",omitempty"` // members through which it reaches others
	Clients           int           `json:",omitempty"` // that are connected to it
	Stop              Stop          `json:",omitempty"`
	Probe             Probe         `json:",omitempty"`
	EraseWithin       time.Duration `json:",omitempty"`
	// DeleteGrace is set only in the response to GraceRequest.
	DeleteGrace time.Duration `json:",omitempty"`
	// Problems are those of the node's components and of its clients.
	Problems []problem.Problem `json:",omitempty"`
	// Accepted is what the node's settings accept.
	Accepted []problem.Acceptance `json:",omitempty"`
	// Histories are those of the queues and groups that the node has seen failing. See Watch.
	Histories []History `json:",omitempty"`
	// Outlook is set by the metadata leader once it has planned.
	Outlook *Outlook `json:",omitempty"`
}

// An Outlook is what the planner still has to do, apart from replacing copies, and what it cannot do.
type Outlook struct {
	// Pending says why partitions may yet spread over zones or move onto fixed members, or is empty.
	Pending string `json:",omitempty"`
	// Delayed has the members that would get such moves, had they not failed repeatedly.
	Delayed []storage.NodeID `json:",omitempty"`
	// NoRoom has the partitions that need a copy for which no disk has room. Space says how much to add.
	NoRoom []storage.GroupID `json:",omitempty"`
	Space  string            `json:",omitempty"`
	// Stranded has the partitions with a replica on a full disk that no other member has room for. Releases up to
	// 0.13.0 leave it out.
	Stranded []storage.GroupID `json:",omitempty"`
}

// Probe says whether a node has been in sync.
type Probe string

// The states of a node's probe.
const (
	ProbePending Probe = "pending"
	ProbePassed  Probe = "passed" // for a disposable member, also before a restart
)

// Stop is the state of a node that wants to stop. It is empty for other nodes.
type Stop string

// The states of a node that wants to stop.
const (
	Waiting Stop = "waiting" // for its turn
	Leaving Stop = "leaving" // others must not count on it
)

// A Leader describes a partition that the node leads.
type Leader struct {
	Group      storage.GroupID
	Term       storage.Term
	Start, End storage.Offset   `json:",omitempty"`
	Starting   bool             `json:",omitempty"` // End is not known yet
	Bytes      int64            `json:",omitempty"`
	Lag        storage.Index    `json:",omitempty"` // of the slowest replica
	Silent     []storage.NodeID `json:",omitempty"`
	// Behind holds the last index of each replica whose log ends before Last. Both are
	// empty if there is none.
	Behind map[storage.NodeID]storage.Index `json:",omitempty"`
	Last   storage.Index                    `json:",omitempty"`
	// Voters is set during a move, when the metadata may be out of date. It has two
	// elements in a joint configuration.
	Voters    [][]storage.NodeID `json:",omitempty"`
	Queues    []Queue            `json:",omitempty"`
	Consumers []ConsumerGroup    `json:",omitempty"`
	// MessageIDs counts the IDs held for deduplication. If there are any, MessageIDLimit is
	// their limit.
	MessageIDs, MessageIDLimit int `json:",omitempty"`
	// GroupsCrowded is set if the partition is a coordinator that is close to refusing new consumer groups.
	GroupsCrowded bool `json:",omitempty"`
}

// A Queue holds the counts of a work queue in one partition.
type Queue struct {
	Name                                        string
	Depth, Leased, Delayed, Acked, DeadLettered uint64 `json:",omitempty"`
	Paused                                      bool   `json:",omitempty"`
	DeleteFinished                              bool   `json:",omitempty"`
	// Letters counts the dead letters that wait in all partitions. Only partition 0 has it, once it has counted.
	Letters *uint64 `json:",omitempty"`

	// The rest is for a Watch.
	Ready     bool   `json:",omitempty"` // a worker could lease a job
	Canceled  uint64 `json:",omitempty"`
	Retries   uint64 `json:",omitempty"` // failed attempts of the unfinished jobs
	LastLease uint64 `json:",omitempty"` // rises when one of those is leased
	// Failures counts those that workers have reported to this leader, and Timeouts those among them that
	// reached the time limit. Error is the last, which can hold a record.
	Failures, Timeouts uint64 `json:",omitempty"`
	Error              string `json:",omitempty"`

	// Postponed counts the delayed jobs that are on disk, whose attempts Retries lacks. Releases up to 0.13.0 leave it out.
	Postponed uint64 `json:",omitempty"`
}

// MaxLetters is the number at which a count of dead letters stops.
const MaxLetters = 10_000

// A ConsumerGroup describes a consumer group that a partition coordinates.
type ConsumerGroup struct {
	Name        string
	Members     int
	Rebalancing bool
	Topics      []Positions
	Revision    uint64 `json:",omitempty"` // changes when a member joins or leaves
	Kafka       bool   `json:",omitempty"` // its members are Kafka clients
	// Unused is a time for which the group has had no members and no change. The true time may be longer,
	// because a leader counts only its own term.
	Unused time.Duration `json:",omitempty"`
}

// Positions are a consumer group's next offsets in a topic, by partition. A negative
// one stands for the oldest record. Offsets is empty if the report had no room.
type Positions struct {
	Topic   storage.Incarnation
	Offsets []storage.Offset
	// Grants has the revision at which each partition got its owner, or 0 if it has none.
	Grants []uint64 `json:",omitempty"`
	// ReadsAll is set if the group is known to need the partitions in which it has no offset too.
	ReadsAll bool `json:",omitempty"`
	// Limits has, for each partition, the offset below which the group goes on if records are removed, or 0. It
	// ends with the last partition in which the group is below such a limit.
	Limits []storage.Offset `json:",omitempty"`
	// Suspect has the partitions in which consumers look for a record that crashes them.
	Suspect []uint32 `json:",omitempty"`
}

// A Fault is a problem with a local replica.
type Fault struct {
	Group storage.GroupID
	Text  string
}

// A Move is the progress of a replica move in a partition that the node leads.
type Move struct {
	Group   storage.GroupID
	Step    string
	Missing storage.Index
}

// Quarantine sums the quarantined directories of one kind.
type Quarantine struct {
	Kind  storage.ReasonKind
	Dirs  int
	Bytes int64
}

// A Reporter is a feature's server that adds its state to its partition's report.
type Reporter interface {
	Report(*Leader)
}

// A Source is a node's access to the state of its cluster.
type Source struct {
	Cluster string
	Node    storage.NodeID
	Client  bool              // the node is not a member
	Topics  []metastore.Topic // including system topics
	Local   func() Report
	Call    func(ctx context.Context, to storage.NodeID, method string, request []byte) ([]byte, error)
}

// Ask returns the report of a member, which may be the local node.
func (s Source) Ask(ctx context.Context, node storage.NodeID) (Report, error) {
	if node == s.Node {
		return s.Local(), nil
	}
	body, err := s.Call(ctx, node, Method, nil)
	if err != nil {
		return Report{}, err
	}
	return Decode(body)
}

// A Machine describes a state machine or store that runs on the node.
type Machine struct {
	Topic   string
	Applied int64  // offset of the next entry
	Lag     int64  `json:",omitempty"` // entries that the local log has beyond Applied
	Serving bool   // it has caught up
	Failure string `json:",omitempty"` // why it has stopped

	Snapshots, SnapshotFailures, Restores uint64 `json:",omitempty"` // since it was opened

	// A store counts its keys, leases or scheduled records, and the records that it could
	// not deliver.
	Items, Lost uint64 `json:",omitempty"`
	// A scheduler or key-value store counts the records that wait for their time, and those that are due.
	Timers, Undelivered uint64 `json:",omitempty"`
	// Recurring has the topic of each recurring item, by ID. Only the leader of a scheduler of recurring jobs sets it.
	Recurring map[string]storage.Incarnation `json:",omitempty"`
}
