package api

// Compaction says whether a topic is compacted by key.
type Compaction struct {
	Compact      bool   `json:"compact,omitempty"`
	TombstoneAge string `json:"tombstone_age,omitempty"` // see ParseDuration
}

// PutRequest is one keyed record.
type PutRequest struct {
	Key    string  `json:"key"`
	Value  *string `json:"value"`             // null for a tombstone
	IfNext *int64  `json:"if_next,omitempty"` // append only at this offset
}

// PutAnswer is where the record was appended.
type PutAnswer struct {
	Partition uint32 `json:"partition"`
	Offset    int64  `json:"offset"`
}
