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

	Contact time.Time `json:"contact"`           // when its sender last reported or delivered
	Lag     *int64    `json:"lag,omitempty"`     // records that waited at the last report, if that is known
	Stopped string    `json:"stopped,omitempty"` // why, as a word of mirror.Source.Stopped
	Detail  string    `json:"detail,omitempty"`  // the sender's own error
	// Replaced says that the source now sends under another ID, as it does after it was wiped or restored.
	Replaced bool `json:"replaced,omitempty"`
}

// A MirrorSource sums up the streams that have one name. See mirror.Source.
type MirrorSource struct {
	Source   string    `json:"source"`
	Contact  time.Time `json:"contact"`
	Silent   bool      `json:"silent,omitempty"` // it has missed its last two reports
	Delivery time.Time `json:"delivery,omitzero"`
	Lag      int64     `json:"lag"`
	LagKnown bool      `json:"lag_known"`
	Lost     uint64    `json:"lost"`
	Stopped  string    `json:"stopped,omitempty"`
	Detail   string    `json:"detail,omitempty"`
}
