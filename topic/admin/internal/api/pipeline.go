package api

import "encoding/json"

// TextRecord is a record for a topic. An empty key means none.
type TextRecord struct {
	Topic string    `json:"topic"`
	Key   string    `json:"key,omitempty"`
	Value TextValue `json:"value"`
}

// A TextValue is a string, or null for a tombstone. It is no pointer, because a value that is missing is empty.
type TextValue struct {
	Text string
	Null bool
}

// Bytes returns the value of a record.
func (v TextValue) Bytes() []byte {
	if v.Null {
		return nil
	}
	return []byte(v.Text)
}

func (v TextValue) MarshalJSON() ([]byte, error) {
	if v.Null {
		return []byte("null"), nil
	}
	return json.Marshal(v.Text)
}

func (v *TextValue) UnmarshalJSON(text []byte) error {
	v.Null = string(text) == "null"
	return json.Unmarshal(text, &v.Text)
}

// WriteRequest is the body of a transaction, or of records to accept.
type WriteRequest struct {
	Records []TextRecord `json:"records"`
	Wait    bool         `json:"wait,omitempty"` // until the records are readable
}
