package mailer

import (
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele"
)

// A Kind says what an event reports.
type Kind string

// An intent is recorded before a call, which may take effect at any later time, or never.
const (
	Acking          Kind = "acking"           // Offset
	Rejecting       Kind = "rejecting"        // Offset
	Canceling       Kind = "canceling"        // Offset
	CancelingTenant Kind = "canceling-tenant" // Tenant, Call
	Resuming        Kind = "resuming"         // Tenant, Call
)

// A result is what the cluster has confirmed.
const (
	Sent           Kind = "sent"            // Job, Offset
	Started        Kind = "started"         // Job, Offset: a handler has got the job
	Held           Kind = "held"            // Job, Offset: one lease has lasted from Began to At
	Canceled       Kind = "canceled"        // Offset
	TenantCanceled Kind = "tenant-canceled" // Tenant, Call, Began
	Paused         Kind = "paused"          // Tenant, Began
	Resumed        Kind = "resumed"         // Tenant, Call
	Counted        Kind = "counted"         // Leased
	TenantCounted  Kind = "tenant-counted"  // Tenant, Leased
)

// IsIntent reports whether k is an intent and not a result.
func (k Kind) IsIntent() bool {
	return k == Acking || k == Rejecting || k == Canceling || k == CancelingTenant || k == Resuming
}

// An Event has Kind, At, and the fields that its kind lists. All times of a test must come from one clock.
type Event struct {
	Kind   Kind
	At     time.Time
	Began  time.Time    `json:",omitzero"`
	Job    Job          `json:",omitzero"`
	Offset stele.Offset `json:",omitzero"`
	Tenant string       `json:",omitzero"`
	Call   uint64       `json:",omitzero"`
	Leased int64        `json:",omitzero"`
}

// A History keeps events in memory. It is safe for concurrent use, and its zero value is empty.
type History struct {
	mu     sync.Mutex
	events []Event
}

// Record adds an event.
func (h *History) Record(e Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events = append(h.events, e)
}

// Events returns a copy of the events.
func (h *History) Events() []Event {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.events)
}

// Until returns the history of a backup that must have the results before a time, and may have later ones.
func (h *History) Until(complete time.Time) *History {
	earlier := new(History)
	for _, e := range h.Events() {
		switch {
		case e.Kind.IsIntent() || e.At.Before(complete):
			earlier.Record(e)
		case e.Kind == Started:
			earlier.Record(Event{Kind: seen, At: e.At, Job: e.Job, Offset: e.Offset})
		}
	}
	return earlier
}

// seen only says which job is at an offset, if a backup reaches that far.
const seen Kind = "seen"
