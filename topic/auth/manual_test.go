package auth_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/service"
)

// A right is one operation on one name, as in a rule.
type right struct{ name, operation string }

// manualsRights returns the table of rights in the manual, by the first column.
func manualsRights(t *testing.T) map[string][]right {
	_, table, found := strings.Cut(string(must(os.ReadFile("../../docs/security.md"))), "| A user who | Needs |\n|---|---|\n")
	require.True(t, found)
	table, _, _ = strings.Cut(table, "\n\n")
	all := map[string][]right{}
	for row := range strings.Lines(table) {
		cells := strings.Split(row, "|")
		who := strings.ReplaceAll(strings.TrimSpace(cells[1]), "`", "")
		for _, rule := range regexp.MustCompile("`(\\S+) (\\S+)`").FindAllStringSubmatch(cells[2], -1) {
			for name := range strings.SplitSeq(rule[1], ",") {
				for operation := range strings.SplitSeq(rule[2], ",") {
					all[who] = append(all[who], right{name, operation})
				}
			}
		}
	}
	require.Equal(t, slices.Sorted(maps.Keys(users)), slices.Sorted(maps.Keys(all)), "each row needs an entry in users")
	return all
}

func rulesOf(rights []right) string {
	var text strings.Builder
	fmt.Fprintln(&text, "worker topic:unrelated describe") // a user without any rule cannot even connect
	for _, r := range rights {
		fmt.Fprintln(&text, "worker", r.name, r.operation)
	}
	return text.String()
}

func TestTheManualsRightsSuffice(t *testing.T) {
	for who, rights := range manualsRights(t) {
		t.Run(who, func(t *testing.T) {
			require.Empty(t, must(auth.ParseRules(rulesOf(rights))).Mistakes())
			virtual.Test(t, func(t *testing.T) {
				w := newWorld(t, longtest.Pick(1, 3), rulesOf(rights))
				require.NoError(t, w.live(users[who]))
				time.Sleep(5 * time.Second) // a partition that was just added lacks its followers for a moment
				require.Empty(t, must(w.nodes[0].Problems(w.Ctx)))
				require.Empty(t, w.denied())
			})
		})
	}
}

// narrower holds the next narrower operation, for those where it is not describe.
var narrower = map[string]string{"read": "view", "backup": "view", "manage": "all"}

func TestTheManualsRightsAreNeeded(t *testing.T) {
	longtest.SkipSlow(t)
	for who, rights := range manualsRights(t) {
		for i, r := range rights {
			fewer := slices.Clone(rights)
			switch {
			case r.operation == "all":
				t.Fatalf("%s: list the operations", who)
			case r.operation == "describe":
				fewer = slices.Delete(fewer, i, i+1)
			case narrower[r.operation] != "":
				fewer[i].operation = narrower[r.operation]
			default:
				fewer[i].operation = "describe"
			}
			t.Run(fmt.Sprint(who, " without ", r), func(t *testing.T) {
				virtual.Test(t, func(t *testing.T) {
					w := newWorld(t, 1, rulesOf(fewer))
					err := w.live(users[who])
					require.NotEmpty(t, w.denied(), "the user's life ended with %v", err)
					// A copy of a state machine goes on without its hold, and fails only if it is slower than the trimming.
					// A recurring job goes on without checking its rule, so that the rights of earlier releases suffice.
					goesOn := r == right{"store:ledger", "read"} || r == right{"store:billing.recurring", "view"}
					require.Equal(t, !goesOn, err != nil, "%v", err)
				})
			})
		}
	}
}

// A failure ends the life of a user.
type failure struct{ error }

// live returns the first error of what a user does.
func (w *world) live(user func(*world)) (err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case failure:
			err = p
		default:
			panic(p)
		}
	}()
	user(w)
	return nil
}

// try ends the life of the user if err is not nil.
func try(err error) {
	if err != nil {
		panic(failure{err})
	}
}

func get[T any](v T, err error) T {
	try(err)
	return v
}

func expect(holds bool, what string) {
	if !holds {
		try(errors.New("expected: " + what))
	}
}

func TestATeamsRuleCoversOnlyItsRecurringJobs(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, "worker billing.* all")
		require.NoError(t, w.live(users["Runs it with all options of s.RepeatWith"]))
		require.Empty(t, w.denied())
		start := func(node *stele.Node, name string) error {
			s, err := service.Start(w.Ctx, node, service.Config{}, func(_ context.Context, s *service.Service) error {
				s.Repeat(name, "@daily", func(context.Context, time.Time) error { return nil })
				return nil
			})
			if err != nil {
				return err
			}
			time.Sleep(5 * time.Second)
			return s.Stop(w.Ctx)
		}
		require.ErrorContains(t, start(w.n, "report"), "TEAM:report")
		for job, scheduler := range map[string]string{"report": "recurring", "mail:report": "mail.recurring"} {
			require.NoError(t, start(w.nodes[0], job))
			w.checkDenied("write schedule:"+scheduler, func() error {
				return errOf(must(schedule.Open(w.Ctx, w.n, scheduler, schedule.Config{})).Cancel(w.Ctx, "report"))
			})
		}
	})
}
