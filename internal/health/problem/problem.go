// Package problem describes conditions that last and need a person.
//
// Each kind of problem is declared once, with its code, severity and advice, in the kinds_*.go file of its subject.
// kinds.go lists them all. A component that knows of a problem puts it in its node's [List].
// Problems that follow from the members' reports, such as a partition
// without a leader, are derived in package status. Problems are kept only in memory, and nothing that decides
// on readiness may read them.
//
// Work that stops is found by its symptom. Whatever takes work keeps a [Progress], and [Rule.Judge] turns that
// into a problem. The facts are gathered in one of four ways:
//
//	Tracker       a loop that retries one thing: a worker, a record, a delivery
//	List.Failed   attempts that no loop owns: writes, dead letters, callbacks
//	Calls         the host's code, which may never return
//	status.Watch  queues and groups, whose workers may be absent
package problem

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/text/quote"
)

// A Kind is one code in the list of problems.
type Kind struct {
	Code     string // stable
	Critical bool   // otherwise a warning
	// Title and Advice may have the placeholders {node}, {topic}, {queue}, {group}, {worker}, {partition}
	// and {offset}, for the fields of the Subject, {job} for the name of a recurring job's Worker, and
	// {scheduler} for the scheduler of a recurring job's Queue.
	Title, Advice string
	// After is how long the condition must last before it is listed.
	After time.Duration
	// OfClients says that a client may report it.
	OfClients bool

	when string // for the manual: the case that a variant is for
}

// variants lists the kinds that share the code of one in Kinds, for the manual.
var variants []*Kind

// variant returns k with other advice, for a case in which its own would be wrong. Call it only to
// initialize a package variable.
func (k Kind) variant(when, advice string) *Kind {
	k.when = when
	k.Advice = advice
	variants = append(variants, &k)
	return &k
}

// after returns k with another delay.
func (k Kind) after(d time.Duration) *Kind {
	k.After = d
	return &k
}

// kindOf returns the kind with a code, or nil.
func kindOf(code string) *Kind {
	for _, k := range Kinds {
		if k.Code == code {
			return k
		}
	}
	return nil
}

// A Subject is what a problem is about. The zero value is the cluster. Its field names are part of the wire format.
type Subject struct {
	Node, Topic, Queue, Group, Worker string `json:",omitempty"`
	// Partition and Offset name a record of Topic, if HasRecord is set.
	HasRecord bool   `json:",omitempty"`
	Partition uint32 `json:",omitempty"`
	Offset    int64  `json:",omitempty"`
}

// A Problem is one condition. Its field names are part of the wire format, and it carries its texts so that a
// node of another release can show it.
type Problem struct {
	Code          string
	Critical      bool `json:",omitempty"`
	Subject       Subject
	Since         time.Time
	Title, Advice string
	Detail        string `json:",omitempty"` // the last error, which can hold records
	More          int    `json:",omitempty"` // further problems with this code that were left out
	Accepted      bool   `json:",omitempty"` // see Acceptance
}

// maxDetail bounds Problem.Detail, and maxName each name of a Subject, in bytes.
const (
	maxDetail = 1000
	maxName   = 300
)

// Of returns a problem of kind k, without a start time.
func (k *Kind) Of(s Subject, detail string) Problem {
	for _, name := range []*string{&s.Node, &s.Topic, &s.Queue, &s.Group, &s.Worker} {
		*name = clip(*name, maxName)
	}
	fill := s.placeholders()
	return Problem{
		Code:     k.Code,
		Critical: k.Critical,
		Subject:  s,
		Title:    fill.Replace(k.Title),
		Advice:   fill.Replace(k.Advice),
		Detail:   clip(detail, maxDetail),
	}
}

// Fill replaces the placeholders of [Kind] in a text, for a detail that holds a command.
func (s Subject) Fill(text string) string { return s.placeholders().Replace(text) }

// placeholders makes each name one word of a shell, because operators paste the commands in an advice.
func (s Subject) placeholders() *strings.Replacer {
	return strings.NewReplacer(
		"{node}", quote.Shell(s.Node),
		"{topic}", quote.Shell(s.Topic),
		"{queue}", quote.Shell(s.Queue),
		"{group}", quote.Shell(s.Group),
		"{worker}", quote.Shell(s.Worker),
		"{job}", quote.Shell(strings.TrimPrefix(s.Worker, "recurring ")),
		"{scheduler}", quote.Shell(strings.TrimSuffix(s.Topic, "."+s.Queue)),
		"{partition}", strconv.FormatUint(uint64(s.Partition), 10),
		"{offset}", strconv.FormatInt(s.Offset, 10),
	)
}

func clip(text string, bytes int) string {
	return strings.ToValidUTF8(text[:min(len(text), bytes)], "")
}

type key struct {
	code    string
	subject Subject
}

func (p *Problem) key() key { return key{p.Code, p.Subject} }

// Merge returns the problems without repetitions, the critical ones first and then the oldest. Of equal ones it
// keeps the oldest. Accepted ones come last. It reorders its argument.
func Merge(all []Problem) []Problem {
	severity := func(p Problem) int {
		switch {
		case p.Accepted:
			return 2
		case p.Critical:
			return 0
		}
		return 1
	}
	slices.SortStableFunc(all, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(severity(a), severity(b)), a.Since.Compare(b.Since), cmp.Compare(a.Code, b.Code), cmp.Compare(a.Title, b.Title))
	})
	seen := map[key]bool{}
	return slices.DeleteFunc(all, func(p Problem) bool {
		repeated := seen[p.key()]
		seen[p.key()] = true
		return repeated
	})
}

// Limit keeps the first n problems of each code, and counts the others in the More of the last that it keeps.
// Accepted problems are counted apart, so that they hide no others.
func Limit(all []Problem, n int) (kept []Problem) {
	type class struct {
		code     string
		accepted bool
	}
	count := map[class]int{}
	last := map[class]int{}

	for _, p := range all {
		c := class{p.Code, p.Accepted}
		if count[c] >= n {
			kept[last[c]].More += 1 + p.More
			continue
		}
		count[c]++
		last[c] = len(kept)
		kept = append(kept, p)
	}
	return kept
}
