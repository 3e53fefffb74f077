// Package recurring has the names and the record of a service's recurring jobs, which package service runs
// and the admin API shows.
package recurring

import (
	"encoding/json"
	"strings"
	"time"
)

// maxError bounds Run.Error, in bytes.
const maxError = 1000

// A Team has a scheduler, stores and topics of its own, whose names start with its name and a dot, so that
// rights can keep teams apart. The jobs of the empty Team share theirs.
type Team string

func (t Team) own(name string) string {
	if t == "" {
		return name
	}
	return string(t) + "." + name
}

// Scheduler names the scheduler with each job's rule, under the job's Name.
func (t Team) Scheduler() string { return t.own("recurring") }

// Runs names the key-value store with each job's last Run, and the set with its lease.
func (t Team) Runs() string { return t.own("recurring-runs") }

// Failed names the topic of the dead letters.
func (t Team) Failed() string { return t.own("recurring-failed") }

// TeamOf returns the team that has a scheduler, and whether there is one.
func TeamOf(scheduler string) (Team, bool) {
	if scheduler == "recurring" {
		return "", true
	}
	team, ok := strings.CutSuffix(scheduler, ".recurring")
	return Team(team), ok && team != ""
}

// A Job is the name of a recurring job.
type Job struct {
	Team
	Name string // also of its queue
}

// JobOf splits NAME or TEAM:NAME.
func JobOf(name string) Job {
	if team, own, ok := strings.Cut(name, ":"); ok && team != "" {
		return Job{Team(team), own}
	}
	return Job{Name: name}
}

func (j Job) String() string {
	if j.Team == "" {
		return j.Name
	}
	return string(j.Team) + ":" + j.Name
}

// Topic returns the topic of the job's queue.
func (j Job) Topic() string { return j.own("recurring." + j.Name) }

// JobOfQueue returns the job that has a queue, and whether the names are those of a job.
func JobOfQueue(topic, queue string) (Job, bool) {
	scheduler, named := strings.CutSuffix(topic, "."+queue)
	team, ok := TeamOf(scheduler)
	return Job{team, queue}, named && ok
}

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
	r.Failures = before.Failures + 1
	r.Failing = r.Took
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
