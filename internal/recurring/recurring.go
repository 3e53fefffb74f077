// Package recurring has the names and the record of a service's recurring jobs, which package service runs
// and the admin API shows.
package recurring

import (
	"encoding/json"
	"strings"
	"time"
)

const (
	// Scheduler has each job's rule, under the job's name.
	Scheduler = "recurring"
	// Runs names the key-value store with each job's last Run, and the set with its lease.
	Runs = "recurring-runs"
	// Failed is the topic of the dead letters.
	Failed = "recurring-failed"

	// maxError bounds Run.Error, in bytes.
	maxError = 1000
)

// Topic returns the topic of a job, whose queue has the job's name.
func Topic(job string) string { return "recurring." + job }

// A Run is a call of a job's handler that has returned. It is stored as JSON, to which later releases may
// add fields.
type Run struct {
	Due     time.Time     `json:"due"`
	Started time.Time     `json:"started"`
	Took    time.Duration `json:"took"`
	Node    string        `json:"node"`

	// The rest is zero after a success.
	Error    string        `json:"error,omitempty"`
	Failures int           `json:"failures,omitempty"` // in a row
	Failing  time.Duration `json:"failing,omitempty"`  // since the first of them started
}

// Failed returns r as a failure that follows the run before.
func (r Run) Failed(text string, before Run) Run {
	r.Error = strings.ToValidUTF8(text[:min(len(text), maxError)], "")
	r.Failures, r.Failing = before.Failures+1, r.Took
	if before.Failures > 0 {
		r.Failing = before.Failing + max(r.Started.Add(r.Took).Sub(before.Started.Add(before.Took)), 0)
	}
	return r
}

// Encode returns the stored form of r.
func (r Run) Encode() ([]byte, error) { return json.Marshal(r) }

// Decode returns the Run in a stored value. Any other value gives the zero Run, so that the next run replaces it.
func Decode(value []byte) (r Run) {
	if json.Unmarshal(value, &r) != nil {
		return Run{}
	}
	return r
}
