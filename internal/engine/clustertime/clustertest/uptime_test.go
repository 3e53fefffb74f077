//go:build integration

package clustertest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

// startAfterBoot stops the only node, and starts it again after down. By then, its machine has
// been up for uptime, with a clock that is off by offset.
func (s site) startAfterBoot(down, uptime, offset time.Duration) {
	s.Kill(0)
	virtual.Sleep(down - uptime)
	s.SetClock(0, offset)
	virtual.Sleep(uptime)
	s.Restart(0)
	s.WaitReady()
}

// followed returns the keys that Follow yields until it has caught up.
func (s site) followed(keys *kv.Store) (all []string, err error) {
	for change, err := range keys.Follow(s.Within(time.Second), "") {
		if err != nil {
			return nil, err
		}
		for _, event := range change.Events {
			all = append(all, event.Key)
		}
		if change.CaughtUp {
			break
		}
	}
	return all, nil
}

// requireInDoubt checks that each call on the key "over" is refused.
func (s site) requireInDoubt() {
	s.Helper()
	keys := s.keys()
	for call, err := range map[string]error{
		"Get":    feature.ErrOf(keys.Get(s.Ctx, "over")),
		"Create": feature.ErrOf(keys.Create(s.Ctx, "over", nil)),
		"List":   feature.ErrOf(keys.List(s.Ctx, "", kv.ListConfig{})),
		"Follow": feature.ErrOf(s.followed(keys)),
	} {
		require.ErrorContains(s, err, "may have expired", call)
	}
}

func TestDowntimeCountsAtOnceOnAMachineThatHasBeenUp(t *testing.T) {
	for name, first := range map[string]func(site, *kv.Store){
		"Get": func(s site, keys *kv.Store) {
			require.ErrorIs(s, feature.ErrOf(keys.Get(s.Ctx, "over")), kv.ErrNotFound)
		},
		"Create": func(s site, keys *kv.Store) { s.OK(keys.Create(s.Ctx, "over", nil)) },
		"List": func(s site, keys *kv.Store) {
			page, err := keys.List(s.Ctx, "", kv.ListConfig{})
			require.NoError(s, err)
			require.Len(s, page.Entries, 1)
			require.Equal(s, "left", page.Entries[0].Key)
		},
		"Follow": func(s site, keys *kv.Store) {
			all, err := s.followed(keys)
			require.NoError(s, err)
			require.Equal(s, []string{"left"}, all)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(s site) {
				over := s.all("over", 15*time.Minute)
				left := s.deadlines("left", time.Hour+time.Minute)
				s.Kill(0)
				virtual.Sleep(time.Hour)
				s.Restart(0)

				began := time.Now()
				first(s, s.keys())
				require.Less(s, time.Since(began), time.Second)

				require.NoError(s, s.keys().Delete(s.Ctx, "over")) // Create has written it again
				virtual.Sleep(sweep)
				over.require(true)
				left.endsOnTime(time.Second)
			})
		})
	}
}

func TestTheWaitEndsFiveMinutesAfterTheBoot(t *testing.T) {
	run(t, 1, func(s site) {
		over := s.all("over", 15*time.Minute)
		s.startAfterBoot(time.Hour, 4*time.Minute, 0)
		virtual.Sleep(55 * time.Second)
		s.requireInDoubt()
		over.require(false)

		virtual.Sleep(15*time.Second + sweep) // the node reads its uptime every 10 s
		over.require(true)
	})
}

func TestAClockThatIsCorrectedInTimeDeletesNothing(t *testing.T) {
	for name, c := range map[string]struct{ uptime, offset time.Duration }{
		"a day ahead just after the boot":     {time.Second, day},
		"a day ahead minutes after the boot":  {3 * time.Minute, day},
		"two years ahead long after the boot": {time.Hour, 2 * year},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(s site) {
				over := s.all("over", c.uptime+3*time.Minute)
				s.startAfterBoot(c.uptime, c.uptime, c.offset)
				virtual.Sleep(90 * time.Second)
				s.requireInDoubt()
				over.require(false)

				s.SetClock(0, 0)
				virtual.Sleep(time.Until(over.due) - time.Second)
				s.OK(s.keys().Get(s.Ctx, "over"))
				over.require(false)
			})
		})
	}
}

// Uptime must not count as synchronization. The node would otherwise accept the fixed date, and
// take the years up to the true date for downtime once the clock is right.
func TestAClockThatNobodySetsStaysWrongHoweverLongTheMachineIsUp(t *testing.T) {
	longtest.SkipSlow(t)
	runIn(t, 2035, 1, func(s site) {
		kept := s.all("kept", 2*day)
		for range 2 {
			s.startAfterBoot(time.Hour, 10*time.Minute, time.Until(date(2030)))
			virtual.Sleep(6 * time.Minute)
			kept.require(false)
		}

		s.startAfterBoot(time.Hour, 10*time.Minute, 0)
		virtual.Sleep(6 * time.Minute)
		kept.require(false)
	})
}
