package api

// Attachment describes a child topic and its progress.
type Attachment struct {
	Parent string `json:"parent"`
	Child  string `json:"child"`
	Delay  string `json:"delay"`
	Lag    uint64 `json:"lag"`
	Lost   uint64 `json:"lost"`
}
