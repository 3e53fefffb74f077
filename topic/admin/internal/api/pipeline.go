package api

// TextRecord is a record for a topic. An empty key means none.
type TextRecord struct {
	Topic string `json:"topic"`
	Key   string `json:"key,omitempty"`
	Value string `json:"value"`
}

// WriteRequest is the body of a transaction, or of records to accept.
type WriteRequest struct {
	Records []TextRecord `json:"records"`
	Wait    bool         `json:"wait,omitempty"` // until the records are readable
}
