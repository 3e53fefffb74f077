package api

import "time"

// A Store is a key-value store, a set of leases or a scheduler.
type Store struct {
	Kind  string `json:"kind"` // kv, lease or schedule
	Name  string `json:"name"`
	Topic string `json:"topic"`
	// Timers counts the records that wait for their time, and Undelivered those that are due and not yet known to be in
	// their topics. Both are absent for a set of leases, and if no member has reported them.
	Timers      *uint64 `json:"timers,omitempty"`
	Undelivered *uint64 `json:"undelivered,omitempty"`
}

// An Entry is a key with its value.
type Entry struct {
	Content
	Revision uint64    `json:"revision"`
	Expires  time.Time `json:"expires,omitzero"`
}

// PutKey is the result of setting a key.
type PutKey struct {
	Revision uint64 `json:"revision"`
}

// DeletedKeys counts the keys that had a prefix.
type DeletedKeys struct {
	Deleted int `json:"deleted"`
}

// A Lease has its name as the key, and its holder's description as the value.
type Lease struct {
	Content
	Token   uint64 `json:"token"`
	TTL     string `json:"ttl"`
	Broken  bool   `json:"broken"` // it cannot be renewed
	Waiters int    `json:"waiters"`
}

// A BrokenLease names the tenure that was ended.
type BrokenLease struct {
	Token uint64 `json:"token"`
}

// Scheduled is a record that waits for its time.
type Scheduled struct {
	ID     string    `json:"id,omitempty"`
	Topic  string    `json:"topic"`
	At     time.Time `json:"at"` // of a recurring record, its next occurrence
	Repeat string    `json:"repeat,omitempty"`
	Last   time.Time `json:"last,omitzero"`
	Content
}

// Added says whether a record was scheduled.
type Added struct {
	Added bool `json:"added"`
}
