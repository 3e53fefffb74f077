package kvstate

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

const (
	// expiryPause is the wait after an expiry command, unless more keys are already due.
	expiryPause = 100 * time.Millisecond
	// clockCheck bounds the sleep until the next expiry, because the clock may be changed
	// meanwhile.
	clockCheck = 10 * time.Second
)

// Run proposes the expiry of keys when one is due.
func (s *store) Run(ctx context.Context) {
	for ctx.Err() == nil { // this also handles the ignored errors of Sleep
		next := s.nextExpiry.Load()
		if next == 0 {
			select {
			case <-s.expiryWake:
			case <-ctx.Done():
			}
			continue
		}
		now, ok := s.env.MajorityTime()
		if !ok {
			now = s.env.Clock.Now()
		}
		switch late := now.Sub(time.UnixMilli(next)); {
		case late < 0:
			_ = clock.Sleep(ctx, s.env.Clock, min(-late, clockCheck), s.expiryWake)
		case late < s.env.Standby() || !s.proposeExpiry(ctx):
			_ = clock.Sleep(ctx, s.env.Clock, expiryPause, nil)
		}
	}
}

// proposeExpiry proposes to delete the expired keys, and reports whether more are due. After an
// error, Run tries again.
func (s *store) proposeExpiry(ctx context.Context) (more bool) {
	result, err := s.env.Handle.Propose(ctx, Command{Type: CommandExpire}.Encode())
	if err != nil {
		return false
	}
	r, err := DecodeResponse(result)
	return err == nil && r.Status == StatusMore
}
