package api

import "time"

// Archive describes the cluster's continuous archive. Its other fields are empty unless Enabled is set.
type Archive struct {
	Enabled bool   `json:"enabled"`
	History string `json:"history,omitempty"`
	Point   uint64 `json:"point,omitempty"` // the last one
	Writer  string `json:"writer,omitempty"`

	Verified time.Time `json:"verified,omitzero"` // before which the store has everything
	Age      string    `json:"age,omitempty"`     // of Verified
	Behind   bool      `json:"behind,omitempty"`
	Holding  bool      `json:"holding,omitempty"` // records are kept until they are archived
	Damaged  bool      `json:"damaged,omitempty"` // until a new full backup is written; Break says why
	Exclude  []string  `json:"exclude,omitempty"` // topics, and prefixes followed by *

	Lost      uint64    `json:"lost,omitempty"` // records
	Breaks    uint64    `json:"breaks,omitempty"`
	Break     string    `json:"break,omitempty"` // the last one
	BreakTime time.Time `json:"break_time,omitzero"`
	Failure   string    `json:"failure,omitempty"` // of the last point
	Upkeep    string    `json:"upkeep,omitempty"`  // failure of the last full backup or deletion
}
