package api

import "github.com/stelelog/stele"

// QueueMessage is a leased record.
type QueueMessage struct {
	RecordLine
	Attempt int                `json:"attempt"`
	Receipt stele.QueueReceipt `json:"receipt"`
}

// QueueStatus describes a work queue.
type QueueStatus struct {
	Name         string `json:"name"`
	Depth        int64  `json:"depth"`
	Leased       int64  `json:"leased"`
	Delayed      int64  `json:"delayed"`
	Failed       int64  `json:"failed"`
	OldestAge    string `json:"oldest_age"`
	Acked        int64  `json:"acked"`
	DeadLettered int64  `json:"dead_lettered"`
	Removed      int64  `json:"removed"`
}
