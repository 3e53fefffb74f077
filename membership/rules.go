package membership

import (
	"cmp"
	"fmt"
	"time"

	"github.com/stelelog/stele/raftlog"
)

// Rules holds the thresholds of membership decisions. A zero field selects its default.
// Durations are measured on the leader's monotonic clock.
type Rules struct {
	// DeadAfter is the time without a heartbeat after which a member is marked dead. A new
	// leader also waits this long before it marks any member. Default 30 s; range 1 s to 1 h.
	DeadAfter time.Duration
	// ReplaceAfter is how long one leader must go without contact from a member before a new
	// incarnation with its name may replace it. Default 30 s; range 1 s to 1 h.
	ReplaceAfter time.Duration
	// PromoteAfter is how long a new leader waits before it promotes learners. Default 12 s; it
	// must exceed CallTimeout and be at most 10 min. See Promote.
	PromoteAfter time.Duration
	// CallTimeout is the timeout of the leader's calls. Default 10 s; range 100 ms to 5 min.
	CallTimeout time.Duration
	// FailureMemory is how long a failed call to a learner defers its promotion. Default 12 s;
	// range 1 s to 10 min.
	FailureMemory time.Duration
	// CaughtUpWithin is how recently a learner's log must have matched the leader's for it to
	// count as caught up. Default 5 s; range 100 ms to 1 min.
	CaughtUpWithin time.Duration
	// MaxVoters is the maximum number of voters. Further members remain learners, as standbys.
	// Default 5; range 1 to 9.
	MaxVoters int
	// MinVoters is the minimum number of voters that an unforced decommission leaves. Default
	// 3; range 1 to 9.
	MinVoters int
	// VotePasses is the time without raft contact after which a dead voter can lose its vote; see
	// Standby. Default 1 min; range 10 s to 24 h.
	VotePasses time.Duration
}

// ConfigError reports a field that is out of range. It matches raftlog.ErrRefused.
type ConfigError struct {
	Field   string
	Value   any
	Allowed string
}

func (e *ConfigError) Error() string {
	return fmt.Sprintf("membership: %s = %v: want %s", e.Field, e.Value, e.Allowed)
}

// Unwrap makes the error match raftlog.ErrRefused.
func (e *ConfigError) Unwrap() error { return raftlog.ErrRefused }

// WithDefaults returns r with zero fields set to their defaults.
func (r Rules) WithDefaults() Rules {
	r.DeadAfter = cmp.Or(r.DeadAfter, 30*time.Second)
	r.ReplaceAfter = cmp.Or(r.ReplaceAfter, 30*time.Second)
	r.PromoteAfter = cmp.Or(r.PromoteAfter, 12*time.Second)
	r.CallTimeout = cmp.Or(r.CallTimeout, 10*time.Second)
	r.FailureMemory = cmp.Or(r.FailureMemory, 12*time.Second)
	r.CaughtUpWithin = cmp.Or(r.CaughtUpWithin, 5*time.Second)
	r.VotePasses = cmp.Or(r.VotePasses, time.Minute)
	r.MaxVoters = cmp.Or(r.MaxVoters, 5)
	r.MinVoters = cmp.Or(r.MinVoters, 3)
	return r
}

// validate returns a *ConfigError for the first field that is out of range.
//
// PromoteAfter must exceed CallTimeout, so that a new leader's first call to each learner has
// finished before any promotion.
func (r Rules) validate() error {
	within := func(field string, d, low, high time.Duration) error {
		if d < low || d > high {
			return &ConfigError{"Rules." + field, d, fmt.Sprintf("%v to %v", low, high)}
		}
		return nil
	}
	count := func(field string, n int) error {
		if n < 1 || n > 9 {
			return &ConfigError{"Rules." + field, n, "1 to 9"}
		}
		return nil
	}

	for _, err := range []error{
		within("CallTimeout", r.CallTimeout, 100*time.Millisecond, 5*time.Minute),
		within("PromoteAfter", r.PromoteAfter, r.CallTimeout+1, 10*time.Minute),
		within("DeadAfter", r.DeadAfter, time.Second, time.Hour),
		within("ReplaceAfter", r.ReplaceAfter, time.Second, time.Hour),
		within("FailureMemory", r.FailureMemory, time.Second, 10*time.Minute),
		within("CaughtUpWithin", r.CaughtUpWithin, 100*time.Millisecond, time.Minute),
		within("VotePasses", r.VotePasses, 10*time.Second, 24*time.Hour),
		count("MaxVoters", r.MaxVoters), count("MinVoters", r.MinVoters),
	} {
		if err != nil {
			return err
		}
	}
	return nil
}
