package api

import "time"

// The severities of a Problem.
const (
	Warning  = "warning"
	Critical = "critical"
)

// ProblemList is the response to GET /problems.
type ProblemList struct {
	Problems []Problem `json:"problems"`
}

// A Problem is a stele.Problem.
type Problem struct {
	Code     string         `json:"code"`
	Severity string         `json:"severity"`
	Subject  ProblemSubject `json:"subject"`
	Since    time.Time      `json:"since"`
	Title    string         `json:"title"`
	Detail   string         `json:"detail,omitempty"` // only for a user who may read the subject
	Advice   string         `json:"advice"`
	More     int            `json:"more,omitempty"`
	Accepted bool           `json:"accepted,omitempty"`
}

// A ProblemSubject is what a Problem is about. Partition and Offset are set if that is a record.
type ProblemSubject struct {
	Node      string  `json:"node,omitempty"`
	Topic     string  `json:"topic,omitempty"`
	Queue     string  `json:"queue,omitempty"`
	Group     string  `json:"group,omitempty"`
	Worker    string  `json:"worker,omitempty"`
	Partition *uint32 `json:"partition,omitempty"`
	Offset    *int64  `json:"offset,omitempty"`
}
