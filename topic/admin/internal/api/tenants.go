package api

import (
	"fmt"
	"strconv"
	"strings"
)

// Tenants lists the tenants of a queue, those with the most unfinished jobs first.
type Tenants struct {
	Tenants []Tenant `json:"tenants"`
	Omitted int      `json:"omitted"` // tenants with unfinished jobs that the list lacks
	Unread  int64    `json:"unread"`  // jobs that count for no tenant yet
}

// Gaps says in sentences what the list leaves out.
func (t Tenants) Gaps() (all []string) {
	if t.Omitted > 0 {
		all = append(all, fmt.Sprintf("The list is cut. It lacks %s, and none of them has more jobs than the first in the list.",
			Plural(t.Omitted, "tenant", "tenants")))
	}
	if t.Unread > 0 {
		all = append(all, fmt.Sprintf("The counts are too low, and tenants may be missing: the partition's leader has not read %s yet.",
			Plural(uint64(t.Unread), "job", "jobs")))
	}
	return all
}

// A Tenant counts the unfinished jobs of one tenant. A name that is not UTF-8 is in Name64.
type Tenant struct {
	Name    *string `json:"name,omitempty"`
	Name64  []byte  `json:"name64,omitempty"`
	Depth   int64   `json:"depth"`
	Leased  int64   `json:"leased"`
	Delayed int64   `json:"delayed"`
	Paused  bool    `json:"paused"`
}

// Text returns the name, as a quoted Go string if it could be misread or could not be typed.
func (t Tenant) Text() string {
	name := string(bytesOf(t.Name, t.Name64))
	quoted := strconv.Quote(name)
	if name == "" || name != strings.TrimSpace(name) || quoted != `"`+name+`"` {
		return quoted
	}
	return name
}

// Param returns the parameter that selects the tenant by its Text.
func (t Tenant) Param() string {
	if strings.HasPrefix(t.Text(), `"`) {
		return "quoted-tenant"
	}
	return "tenant"
}

// An Explanation says why a job does not start.
type Explanation struct {
	Reason string `json:"reason"`           // a queue.Reason
	Behind *int64 `json:"behind,omitempty"` // the offset of the job that has its key
	Text   string `json:"text"`
	Advice string `json:"advice,omitempty"` // with commands between backquotes
}

// Canceled is the result of canceling jobs.
type Canceled struct {
	Jobs int `json:"jobs"`
}
