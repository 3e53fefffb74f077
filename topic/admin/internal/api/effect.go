package api

import (
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/text/quote"
)

// DryRun is the prefix of the path at which an operation only reports its Effect. It is no
// parameter, because a node that does not know a path does nothing.
const DryRun = "/dry-run"

// PreferEffect, in the header Prefer, asks for the effect of an operation that otherwise responds
// with 204.
const PreferEffect = "return=representation"

// An Effect describes an operation that deletes, skips or resets, as of just before it. Its
// sentences are in the present tense, which suits a dry run and a result alike.
type Effect struct {
	Summary    string   `json:"summary"`              // such as "deletes the queue q"
	Harmless   bool     `json:"harmless,omitempty"`   // with this input it loses nothing
	Counts     []Count  `json:"counts,omitempty"`     // of what is deleted, skipped or repeated
	Dependents []string `json:"dependents,omitempty"` // what uses the object, and what becomes of it
	Notes      []string `json:"notes,omitempty"`      // other consequences, and what could not be counted
	Old        []Value  `json:"old,omitempty"`
	Undo       []string `json:"undo,omitempty"` // commands in order, without the program's name

	// Listed is set by the dry run of an operation that selects its own objects. As the parameter
	// listed, it keeps the operation from affecting objects that are not among the Dependents.
	Listed string `json:"listed,omitempty"`

	// Private is set if Old or Undo holds keys or values. They then stay out of the audit log, and
	// need read access.
	Private bool `json:"private,omitempty"`
}

// A Count is the number of some things that an operation affects.
type Count struct {
	What    string `json:"what"` // such as "records deleted"
	N       int64  `json:"n"`
	AtLeast bool   `json:"at_least,omitempty"` // not all were counted

	// DropsJobs is set if the things are unfinished jobs. The operation then needs the parameter drop-jobs.
	DropsJobs bool `json:"drops_jobs,omitempty"`
}

// Amount formats the number.
func (c Count) Amount() string {
	if c.AtLeast {
		return Itoa(c.N) + " or more"
	}
	return Itoa(c.N)
}

// A Value is a setting or position.
type Value struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// WithEffect is the field that a response or error gains from an operation's effect.
type WithEffect struct {
	Effect *Effect `json:"effect,omitempty"`
}

// WithoutPrivate returns e without keys and values.
func (e Effect) WithoutPrivate() Effect {
	if e.Private {
		e.Old = nil
		e.Undo = nil
	}
	return e
}

// Count adds a count.
func (e *Effect) Count(what string, n int64) { e.Counts = append(e.Counts, Count{What: what, N: n}) }

// CountJobs adds a count of the unfinished jobs that the operation drops.
func (e *Effect) CountJobs(c Count) {
	c.DropsJobs = c.N > 0 || c.AtLeast
	e.Counts = append(e.Counts, c)

	switch {
	case c.N > 0:
		e.Note("dropping unfinished jobs needs -drop-jobs")
	case c.AtLeast:
		e.Note("unfinished jobs, if there are any, could not be counted; going on needs -drop-jobs")
	}
}

// Affects adds a dependent.
func (e *Effect) Affects(format string, args ...any) {
	e.Dependents = append(e.Dependents, fmt.Sprintf(format, args...))
}

// Note adds a note.
func (e *Effect) Note(format string, args ...any) {
	e.Notes = append(e.Notes, fmt.Sprintf(format, args...))
}

// Was adds an old value.
func (e *Effect) Was(name, value string) { e.Old = append(e.Old, Value{name, value}) }

// UndoWith adds a command.
func (e *Effect) UndoWith(words ...string) { e.Undo = append(e.Undo, quote.Shell(words...)) }

// Text formats the effect for a person. program is the name of the command.
func (e *Effect) Text(program string) string {
	var text strings.Builder
	line := func(label, s string) { fmt.Fprintf(&text, "%s: %s\n", quote.Terminal(label), quote.Terminal(s)) }

	line("effect", e.Summary)
	for _, c := range e.Counts {
		line("  "+c.What, c.Amount())
	}
	for _, d := range e.Dependents {
		line("  affects", d)
	}
	for _, n := range e.Notes {
		line("  note", n)
	}
	if e.Listed != "" && !e.Harmless {
		line("  to affect no others", "-listed "+quote.Shell(e.Listed))
	}
	for _, v := range e.Old {
		line("  old "+v.Name, v.Value)
	}
	for _, command := range e.Undo {
		line("  undo", program+" "+command)
	}
	return text.String()
}
