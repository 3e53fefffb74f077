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

// CreateRequest is what a topic's creator decides; 0 is the library's default.
type CreateRequest struct {
	Partitions    uint32 `json:"partitions"`
	Replicas      uint32 `json:"replicas"`
	MaxBatchBytes uint32 `json:"max_batch_bytes"`
	KeepRequest
	Compaction
}

func Keeps(r stele.Retention) (k KeepRequest) {
	if k.KeepBytes = r.Bytes; r.Age > 0 {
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
	return TopicAnswer{t.Name, t.Incarnation.String(), t.State.String(), t.Config.Partitions, t.Config.Replicas, until, Keeps(t.Config.Retention), compaction}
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
