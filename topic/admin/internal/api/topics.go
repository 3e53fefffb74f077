package api

import (
	"fmt"
	"time"

	"github.com/stelelog/stele"
)

// TopicAnswer is a topic as it travels.
type TopicAnswer struct {
	Name        string `json:"name"`
	Incarnation string `json:"incarnation"`
	State       string `json:"state"`
	Partitions  uint32 `json:"partitions"`
	Replicas    uint32 `json:"replicas"`
	Until       string `json:"until,omitempty"` // when the grace of a deletion ends
	KeepRequest
	Compaction
}

// UndeleteAnswer is a topic that was brought back.
type UndeleteAnswer struct {
	TopicAnswer
	Idle bool `json:"idle,omitempty"` // it was not deleted
}

// KeepRequest is what a topic keeps; all, if it is empty.
type KeepRequest struct {
	KeepAge   string `json:"keep_age,omitempty"`   // see ParseDuration
	KeepBytes int64  `json:"keep_bytes,omitempty"` // of each partition
}

// RetainRequest changes a topic's retention. A limit that is absent stays, and 0 removes one.
type RetainRequest struct {
	KeepAge   *string `json:"keep_age,omitempty"`   // see ParseDuration
	KeepBytes *int64  `json:"keep_bytes,omitempty"` // of each partition
}

// CreateRequest is what a topic's creator decides; 0 is the library's default.
type CreateRequest struct {
	Partitions    uint32 `json:"partitions"`
	Replicas      uint32 `json:"replicas"`
	MaxBatchBytes uint32 `json:"max_batch_bytes"`
	KeepRequest
	Compaction
}

func Keeps(r stele.Retention) (k KeepRequest) {
	k.KeepBytes = r.Bytes
	if r.Age > 0 {
		k.KeepAge = r.Age.String()
	}
	return k
}

func AnswerOf(t stele.Topic) TopicAnswer {
	until := ""
	if t.State == stele.TopicRetiring || t.State == stele.TopicRetired {
		until = t.Deletion.Until.Time().UTC().Format(time.RFC3339)
	}
	var compaction Compaction
	if t.Config.Compact {
		compaction = Compaction{true, t.Config.TombstoneAge.String()}
	}

	return TopicAnswer{
		Name:        t.Name,
		Incarnation: t.Incarnation.String(),
		State:       t.State.String(),
		Partitions:  t.Config.Partitions,
		Replicas:    t.Config.Replicas,
		Until:       until,
		KeepRequest: Keeps(t.Config.Retention),
		Compaction:  compaction,
	}
}

func (k KeepRequest) String() string {
	switch {
	case k.KeepAge == "" && k.KeepBytes == 0:
		return "all"
	case k.KeepAge == "":
		return fmt.Sprintf("%d bytes", k.KeepBytes)
	case k.KeepBytes == 0:
		return k.KeepAge
	}
	return fmt.Sprintf("%s, %d bytes", k.KeepAge, k.KeepBytes)
}

// Keeps describes which records a topic keeps.
func (t TopicAnswer) Keeps() string {
	if t.Compact {
		return "latest per key"
	}
	return t.KeepRequest.String()
}

// TopicSettings are a topic's settings. Zero means none.
type TopicSettings struct {
	Name                string `json:"name"`
	Partitions          uint32 `json:"partitions"`
	Replicas            uint32 `json:"replicas"`
	KeepAge             string `json:"keep_age"`
	KeepBytes           int64  `json:"keep_bytes"`
	Compact             bool   `json:"compact"`
	TombstoneAge        string `json:"tombstone_age"`
	MinCompactionLag    string `json:"min_compaction_lag"`
	MaxCompactionLag    string `json:"max_compaction_lag"`
	DeduplicationWindow string `json:"deduplication_window"`
	MaxBatchBytes       uint32 `json:"max_batch_bytes"`
	MaxRecordBytes      uint32 `json:"max_record_bytes"`
	Properties          string `json:"properties,omitempty"`
}

// A Placement lists the nodes that hold a partition.
type Placement struct {
	Partition uint32   `json:"partition"`
	Nodes     []string `json:"nodes"`
	MovingTo  string   `json:"moving_to,omitempty"`
}
