package job

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
)

// A Verdict is an error that says what is to become of its record.
type Verdict struct {
	Err       error
	Permanent bool
	Snooze    bool
	Delay     time.Duration
	Requested time.Duration // Delay before it was limited
}

func (v *Verdict) Error() string { return v.Err.Error() }

func (v *Verdict) Unwrap() error { return v.Err }

// Is lets consumer groups recognize the result of queue.Permanent.
func (v *Verdict) Is(target error) bool { return v.Permanent && target == deadletter.ErrPermanent }

// Postpone lets them follow RetryAfter and Snooze.
func (v *Verdict) Postpone() (time.Duration, bool) { return v.Delay, v.Snooze }

// Shortened implements deadletter.Postponement.
func (v *Verdict) Shortened() error {
	if v.Requested <= MaxWait {
		return nil
	}
	return fmt.Errorf("a delay of %v was shortened to 7 days", v.Requested)
}
