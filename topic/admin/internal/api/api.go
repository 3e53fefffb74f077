// Package api defines the requests and responses of the admin API.
package api

import (
	"fmt"
	"strconv"
	"time"
)

func Itoa[T ~int64 | ~uint32](n T) string { return strconv.FormatInt(int64(n), 10) }

// Plural is a number and what it counts.
func Plural[N ~int | ~uint32 | ~uint64](n N, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

// Limits of a request.
const (
	MaxRecord  = 16 << 20              // the library's limit of a record, in bytes
	MaxBody    = MaxRecord + (1 << 20) // of a produce request: the largest record and its separator, or many small ones
	MaxRecords = 100_000               // of a request
	MaxTimeout = 5 * time.Minute
)

// AnswerError is an error as it travels.
type AnswerError struct {
	Error   string `json:"error"`
	Outcome string `json:"outcome"`        // retry, refused or unknown
	Code    string `json:"code,omitempty"` // stable, such as topic_not_found
	// Results has the result of each line of a request to produce, in the form of a response without failures.
	Results string `json:"results,omitempty"`
}
