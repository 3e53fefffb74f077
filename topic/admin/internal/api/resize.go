package api

// ResizeRequest changes a topic's size. Exactly one field must be set.
type ResizeRequest struct {
	Partitions *uint32 `json:"partitions,omitempty"` // the new total
	Replicas   *uint32 `json:"replicas,omitempty"`   // 0 selects the default
}
