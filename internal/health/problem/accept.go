package problem

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
)

// maxAcceptances bounds those of one member, which are part of its report.
const maxAcceptances = 256

// retiredCodes are no longer reported. A configuration that accepts one must still start.
var retiredCodes = []string{"node_outdated", "traffic_unencrypted"}

// An Acceptance selects the problems that an operator has decided to live with. Empty names in its Subject match
// all. Its field names are part of the wire format.
type Acceptance struct {
	Code    string
	Subject Subject
}

// ParseAcceptances parses entries such as "jobs_waiting,topic=reports,queue=nightly". The text of an error is what
// would have been allowed.
func ParseAcceptances(entries []string) (all []Acceptance, err error) {
	if len(entries) > maxAcceptances {
		return nil, fmt.Errorf("at most %d entries", maxAcceptances)
	}

	for _, entry := range entries {
		a, err := parseAcceptance(entry)
		if err != nil {
			return nil, fmt.Errorf("%w, in place of %.80q", err, entry)
		}
		all = append(all, a)
	}
	return all, nil
}

func parseAcceptance(entry string) (a Acceptance, _ error) {
	parts := strings.Split(entry, ",")
	a.Code = parts[0]
	if kindOf(a.Code) == nil && !slices.Contains(retiredCodes, a.Code) {
		return a, errors.New("an entry that begins with a problem's code, such as jobs_waiting")
	}

	unset := map[string]*string{
		"node":   &a.Subject.Node,
		"topic":  &a.Subject.Topic,
		"queue":  &a.Subject.Queue,
		"group":  &a.Subject.Group,
		"worker": &a.Subject.Worker,
	}
	for _, part := range parts[1:] {
		field, escaped, _ := strings.Cut(part, "=")
		name, err := url.PathUnescape(escaped)
		if unset[field] == nil || err != nil || name == "" || len(name) > maxName {
			return a, errors.New("a code with at most one each of node=NAME, topic=NAME, queue=NAME, group=NAME and worker=NAME")
		}

		*unset[field] = name
		delete(unset, field)
	}
	return a, nil
}

// Covers reports whether a accepts p.
func (a Acceptance) Covers(p Problem) bool {
	if p.More > 0 && a.Subject != (Subject{}) {
		return false // p also stands for problems whose subjects are unknown
	}

	fits := func(want, name string) bool { return want == "" || want == name }
	return a.Code == p.Code &&
		fits(a.Subject.Node, p.Subject.Node) &&
		fits(a.Subject.Topic, p.Subject.Topic) &&
		fits(a.Subject.Queue, p.Subject.Queue) &&
		fits(a.Subject.Group, p.Subject.Group) &&
		fits(a.Subject.Worker, p.Subject.Worker)
}

// SetAccepted replaces what the cluster accepts.
func (l *List) SetAccepted(all []Acceptance) { l.accepted.Store(&all) }

// Accept marks the problems that the cluster accepts, and returns its argument.
func (l *List) Accept(all []Problem) []Problem {
	accepted := l.accepted.Load()
	if accepted == nil {
		return all
	}

	for i, p := range all {
		all[i].Accepted = p.Accepted || slices.ContainsFunc(*accepted, func(a Acceptance) bool { return a.Covers(p) })
	}
	return all
}
