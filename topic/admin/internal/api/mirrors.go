package api

import (
	"time"

	"github.com/stelelog/stele"
)

// A MirrorStream is a partition of another cluster that is copied into a topic.
type MirrorStream struct {
	Source          string       `json:"source"` // the mirror's name
	ID              string       `json:"id"`     // of the source's topic; it changes if that is recreated or restored
	SourcePartition uint32       `json:"source_partition"`
	Partition       uint32       `json:"partition"` // that receives the records
	Next            stele.Offset `json:"next"`      // the source's offset after the last record that has arrived
	Lost            uint64       `json:"lost"`      // records that the source removed before they were copied
	Active          time.Time    `json:"active"`    // when the last record arrived, or the stream began
}
