package batch

import "github.com/stelelog/stele/topic/record"

// RemovalHeader is the key of a record's only header if the record leads to the removal of data from a store, so that a
// full disk accepts it. The value is null. It is written from cluster version 12, and has no effect on how the record
// is applied. Such records share no batch with others.
const RemovalHeader = "frees"

// IsRemoval reports whether an entry of a store's topic has records with RemovalHeader.
func IsRemoval(entry []byte) bool {
	b, _, err := Read(entry)
	if err != nil || b.Kind() != record.KindData {
		return false
	}

	var records Records
	if records.Reset(b); !records.Next() {
		return false
	}
	headers := records.Record().Headers
	return len(headers) == 1 && headers[0].Key == RemovalHeader
}
