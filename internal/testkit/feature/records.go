package feature

import (
	"strconv"
	"strings"

	"github.com/stelelog/stele"
)

// Words returns a record without a key for each word of s.
func Words(s string) (records []stele.Record) {
	for w := range strings.FieldsSeq(s) {
		records = append(records, stele.Record{Value: []byte(w)})
	}
	return records
}

// Padded returns a record with the value word, and a header of size bytes.
func Padded(word string, size int) stele.Record {
	return stele.Record{Value: []byte(word), Headers: []stele.Header{{Value: make([]byte, size)}}}
}

// Count returns the n numbers that start at from, separated by spaces.
func Count(from, n int) string {
	all := make([]string, n)
	for i := range all {
		all[i] = strconv.Itoa(from + i)
	}
	return strings.Join(all, " ")
}

// Keyed is like Words, but each record has its value as its key.
func Keyed(s string) []stele.Record {
	records := Words(s)
	for i := range records {
		records[i].Key = records[i].Value
	}
	return records
}

// ErrOf returns the error of a call with two results.
func ErrOf(_ any, err error) error { return err }
