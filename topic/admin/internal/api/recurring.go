package api

import "time"

// A RecurringJob is a recurring job of a service.
type RecurringJob struct {
	Name string    `json:"name"`
	Rule string    `json:"rule"`
	Next time.Time `json:"next"`
	// LastDue is the latest occurrence, which may not have run yet.
	LastDue time.Time `json:"last_due,omitzero"`
	// LastRun is absent before the first run has ended, and for a job without options.
	LastRun *RecurringRun `json:"last_run,omitempty"`
	// State is idle, waiting, running, retrying, paused or unknown.
	State string `json:"state"`
	// Pending counts the occurrences that are due and have not finished.
	Pending int64 `json:"pending"`
	// Error says why the state or the last run is unknown.
	Error string `json:"error,omitempty"`
}

// A RecurringRun is a run that has ended.
type RecurringRun struct {
	Due      time.Time `json:"due"`
	Started  time.Time `json:"started"`
	Took     string    `json:"took"`
	Node     string    `json:"node"`
	Error    string    `json:"error,omitempty"`
	Failures int       `json:"failures,omitempty"` // in a row
}

// A RequestedRun is a run that waits for a worker.
type RequestedRun struct {
	Due time.Time `json:"due"` // what the handler gets
}
