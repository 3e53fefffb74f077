package schedulestate

import (
	"errors"
	"fmt"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"

	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/metastore"
)

const (
	// MaxRule bounds the text of a rule, in bytes.
	MaxRule = 256
	// catchUp is how late an occurrence may be before a later one that is due replaces it. It covers
	// elections and restarts.
	catchUp = time.Minute

	// The five fields of crontab(5), with its rules for the two kinds of day.
	cronSyntax = cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor |
		cron.DowOrDom | cron.StepWildcard | cron.LenientSteps | cron.DomL
	allHours = 1<<24 - 1
)

// A rule says when a recurring item is due. Only proposers evaluate rules, so replicas need not
// agree on time zones or on the parser.
type rule struct {
	every time.Duration // 0 for a cron expression

	// civil matches the readings of a clock in zone, which it is given as times in UTC. The parser's
	// own treatment of daylight saving depends on its scheduler, which is not used here.
	civil *cron.SpecSchedule
	zone  *time.Location
}

// FirstOccurrence returns when the rule with a text is first due after now. Its error is a
// *metastore.InvalidError for the named field.
func FirstOccurrence(field, text string, now time.Time) (first time.Time, _ error) {
	r, err := parseRule(Portable(text))
	if err == nil {
		if first = r.next(now); !first.IsZero() {
			return first, nil
		}
		err = errors.New("it matches no day")
	}
	return first, &metastore.InvalidError{
		Field:   field,
		Value:   fmt.Sprintf("%.80q (%v)", text, err),
		Allowed: `an interval such as "@every 10m", or a cron expression such as "CRON_TZ=Europe/Berlin 0 9 * * MON-FRI"`,
	}
}

// Portable returns the text under which a rule is stored. An interval in days or weeks is given in
// hours, which every release reads.
func Portable(text string) string {
	interval, ok := strings.CutPrefix(text, "@every ")
	if !ok || !strings.ContainsAny(interval, "dw") {
		return text
	}
	d, err := units.ParseDuration(interval)
	if err != nil {
		return text
	}
	return "@every " + d.String()
}

func parseRule(text string) (rule, error) {
	if len(text) > MaxRule {
		return rule{}, fmt.Errorf("it is longer than %d bytes", MaxRule)
	}

	if interval, ok := strings.CutPrefix(text, "@every "); ok {
		d, err := time.ParseDuration(interval)
		if err == nil && (d < time.Second || d > 3660*24*time.Hour || d%time.Millisecond != 0) {
			err = errors.New("an interval is whole milliseconds from 1 second to 3,660 days")
		}
		return rule{every: d}, err
	}

	parser, err := cron.TryNewParser(cronSyntax)
	if err != nil {
		return rule{}, err
	}
	parsed, err := parser.WithMaxSearchYears(9).Parse(text) // leap days can be 8 years apart
	if err != nil {
		return rule{}, err
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return rule{}, errors.New("it names no times of day")
	}

	r := rule{civil: spec, zone: spec.Location}
	spec.Location = time.UTC
	if r.zone == time.Local {
		r.zone = time.UTC
		if strings.Contains(text, "TZ=") {
			return rule{}, errors.New("nodes may differ in their local time zone")
		}
	}
	return r, nil
}

// A ruleCache parses each text once.
type ruleCache map[string]parsedRule

type parsedRule struct {
	rule rule
	err  error
}

func (c ruleCache) parse(text string) (rule, error) {
	p, known := c[text]
	if !known {
		p.rule, p.err = parseRule(text)
		c[text] = p
	}
	return p.rule, p.err
}

// next returns the first occurrence after a time, or zero if there is none.
func (r rule) next(after time.Time) time.Time {
	if every := r.every.Milliseconds(); every > 0 {
		return time.UnixMilli((after.UnixMilli()/every + 1) * every)
	}

	// Each round searches a period in which the zone's offset is constant.
	for from := after.Truncate(time.Second).Add(time.Second); ; {
		start, end := from.In(r.zone).ZoneBounds()
		offset := r.offset(from)
		least := from.Add(offset)
		if !start.IsZero() && r.civil.Hour&allHours != allHours {
			// Continue from the reading that the clock had reached before it was changed. So a skipped
			// time is due at the change, and a repeated one is not due again.
			if reached := start.Add(r.offset(start.Add(-time.Second))); from.Equal(start) || reached.After(least) {
				least = reached
			}
		}

		match := r.civil.Next(least.Add(-time.Second).UTC())
		if match.IsZero() {
			return match
		}
		if match = match.Add(-offset); match.Before(from) {
			return from
		}

		if !end.IsZero() && !end.After(from) { // ZoneBounds ends a leap year a day early
			end = end.Add(24 * time.Hour)
		}
		if end.IsZero() || match.Before(end) {
			return match
		}
		from = end
	}
}

func (r rule) offset(t time.Time) time.Duration {
	_, seconds := t.In(r.zone).Zone()
	return time.Duration(seconds) * time.Second
}

// choose returns the occurrence to deliver at now, given the first that is due. If that is late, only the
// latest keep of those that are due are delivered, and it returns the earliest of them.
func (r rule) choose(first, now time.Time, keep int) time.Time {
	if now.Sub(first) <= catchUp {
		return first
	}

	// Find them by looking back twice as far each time, since millions may have been missed.
	for back := time.Second; ; back *= 2 {
		var due []time.Time
		from := now.Add(-back)
		complete := !from.After(first) || back > 1<<61
		if complete {
			from = first
			due = append(due, first)
		}

		for t := r.next(from); !t.IsZero() && !t.After(now); t = r.next(t) {
			due = append(due[max(len(due)+1-keep, 0):], t)
		}
		if complete || len(due) == keep {
			return due[0]
		}
	}
}
