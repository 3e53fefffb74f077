package api

import "github.com/stelelog/stele"

// OffsetRange is stele.OffsetRange with JSON names.
type OffsetRange struct {
	Start stele.Offset `json:"start"`
	End   stele.Offset `json:"end"`
}

// A ScanPage is the next part of a topic.
type ScanPage struct {
	Records []RecordLine `json:"records"`
	Cursor  stele.Cursor `json:"cursor"`
	More    bool         `json:"more"`
	// Interrupted says that the timeout or an error has ended the page early, as when a partition is offline.
	Interrupted bool `json:"interrupted,omitempty"`
}
