package auth

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/permit/inquiry"
	"github.com/stelelog/stele/raftlog"
)

// Rules is a list of what users may do. All else is denied, so the zero value denies everything. It
// is safe for concurrent use.
type Rules struct {
	byUser   map[string][]rule
	byPrefix []prefixRules   // the empty prefix has those for all users
	locked   map[string]bool // the users of the lines with "none"
	mistakes []*RuleError
}

// prefixRules are the rules of one line for the users whose names have a prefix.
type prefixRules struct {
	prefix string
	rules  []rule
}

type rule struct {
	kind       string // "" for any
	name       string
	prefix     bool
	operations []Operation
	line       int
}

// These appear only among the operations of a rule.
const (
	view   Operation = "view"   // a Read with ViewOnly
	mirror Operation = "mirror" // a Write with MirrorOnly
)

var (
	kinds          = []string{"topic", "queue", "group", "store", "producer"}
	dataOperations = []Operation{Describe, Read, Write, Create, Alter, Delete}
)

// A RuleError reports an invalid rule. The outcome is Refused.
type RuleError struct {
	Line           int // from 1
	Value, Allowed string
}

func (e *RuleError) Error() string {
	return fmt.Sprintf("auth: line %d has %.80q: want %s", e.Line, e.Value, e.Allowed)
}

// Unwrap makes the error match stele.ErrRefused.
func (e *RuleError) Unwrap() error { return raftlog.ErrRefused }

// ParseRules parses one rule per line, or returns a *RuleError. A word that starts with # begins a
// comment. A rule has three fields, each a list separated by commas without spaces:
//
//	# users     names                operations
//	api         orders,emails        write
//	mailer      queue:emails/sender  read
//	billing     billing.*            all
//	*           public.*             view
//	shop-*      sales                mirror
//	shop-13     *                    none
//	archiver    *                    backup
//	ops,token   *                    all,manage
//
// A user or name that ends with * is a prefix. The user * is thus every user, and the name * also matches the
// cluster as a whole. A name matches a topic with its queues, a group, a store and a producer,
// unless it starts with topic:, group:, store: or producer:. queue:TOPIC/QUEUE matches only that
// queue, and lets its users describe the topic.
//
// Every operation but "mirror" includes describe. "view" allows the reads that change nothing, whereas "read" also
// allows taking jobs and joining groups. "backup" is view with the right to back up. "all" is every
// operation but manage. Both backup and manage need the name *.
//
// "mirror" lets a user push to a topic with package mirror, under the user's own name only. That name
// must be valid for a topic. Unless the user has "* describe", its clients see only the topics that it has a
// right to, and Problems and ListGroups are denied.
//
// "none" takes all rights from a user, whatever the other lines say. It needs the user's whole name, and the name *.
// It does not disconnect a user who has a certificate; only removing the certificate's authority does.
//
// A rule that is well-formed but can match nothing is accepted, and listed by [Rules.Mistakes].
func ParseRules(text string) (*Rules, error) {
	r := &Rules{
		byUser: map[string][]rule{},
		locked: map[string]bool{},
	}
	for i, line := range strings.Split(text, "\n") {
		fields := strings.Fields(line)
		if at := slices.IndexFunc(fields, func(f string) bool { return f[0] == '#' }); at >= 0 {
			fields = fields[:at]
		}
		if len(fields) == 0 {
			continue
		}
		if err := r.add(i+1, fields); err != nil {
			err.Line = i + 1
			return nil, err
		}
	}
	return r, nil
}

func (r *Rules) add(line int, fields []string) *RuleError {
	if len(fields) != 3 {
		return &RuleError{Value: strings.Join(fields, " "), Allowed: "three fields: users, names and operations"}
	}

	if fields[2] == "none" {
		return r.lock(line, fields[0], fields[1])
	}

	var operations []Operation
	var rules []rule
	for op := range strings.SplitSeq(fields[2], ",") {
		if Operation(op) != mirror { // the offsets of a topic would show what the other sources send
			operations = append(operations, Describe)
		}

		switch op := Operation(op); {
		case op == "all":
			operations = append(operations, dataOperations...)
		case (op == Manage || op == "backup") && fields[1] != "*":
			return &RuleError{Value: fields[1], Allowed: "* with " + string(op) + ", which concerns the whole cluster"}
		case op == "backup":
			operations = append(operations, view)
			rules = append(rules, rule{operations: []Operation{Read}, line: line}) // no name matches only the cluster
		case op == Manage || op == view || op == mirror || slices.Contains(dataOperations, op):
			operations = append(operations, op)
		default:
			return &RuleError{
				Value:   string(op),
				Allowed: "describe, view, read, write, mirror, create, alter, delete, all, backup or manage; or none alone",
			}
		}
	}

	for name := range strings.SplitSeq(fields[1], ",") {
		one, err := parseName(name)
		if err != nil {
			return err
		}
		one.operations = operations
		one.line = line
		r.note(line, name, nameMistake(one))
		r.note(line, name+" "+fields[2], operationsMistake(one.kind, fields[2]))
		rules = append(rules, one)

		topic, _, exact := strings.Cut(one.name, "/")
		if one.kind == "queue" && slices.Contains(operations, Describe) {
			rules = append(rules, rule{"topic", topic, !exact, []Operation{Describe}, line})
		}
	}

	for user := range strings.SplitSeq(fields[0], ",") {
		prefix, isPrefix := strings.CutSuffix(user, "*")
		if user == "" || strings.Contains(prefix, "*") {
			return &RuleError{Value: fields[0], Allowed: "the names of users, or prefixes followed by *"}
		}

		r.note(line, user, userMistake(user))
		if isPrefix {
			r.byPrefix = append(r.byPrefix, prefixRules{prefix, rules})
		} else {
			r.byUser[user] = append(r.byUser[user], rules...)
		}
	}
	return nil
}

// lock adds a line with the operation "none".
func (r *Rules) lock(line int, users, names string) *RuleError {
	if names != "*" {
		return &RuleError{Value: names, Allowed: "* with none, which takes all rights from a user"}
	}

	for user := range strings.SplitSeq(users, ",") {
		if user == "" || strings.Contains(user, "*") {
			return &RuleError{Value: users, Allowed: "the whole names of users with none"}
		}
		r.note(line, user, userMistake(user))
		r.locked[user] = true
	}
	return nil
}

func parseName(text string) (r rule, _ *RuleError) {
	r.name = text
	if kind, name, ok := strings.Cut(text, ":"); ok {
		if !slices.Contains(kinds, kind) {
			return r, &RuleError{Value: text, Allowed: "one of " + strings.Join(kinds, ", ") + " before the colon"}
		}
		r.kind = kind
		r.name = name
	}

	r.name, r.prefix = strings.CutSuffix(r.name, "*")
	switch topic, queue, _ := strings.Cut(r.name, "/"); {
	case r.name == "" && !r.prefix, strings.Contains(r.name, "*"):
		return r, &RuleError{Value: text, Allowed: "a name, or a prefix followed by *"}
	case r.kind == "queue" && !r.prefix && (topic == "" || queue == ""):
		return r, &RuleError{Value: text, Allowed: "queue:TOPIC/QUEUE"}
	}
	return r, nil
}

// Authorize reports whether a rule allows a. It fits stele.Config.Authorize.
//
// A function that wraps it must pass ctx on. Through that, a node learns which users have no rule, and refuses their
// clients, and which have the operation "mirror", and hides other topics from them.
// A user with the rule "none" is refused even if that function grants more. A connected client whose user loses
// the last rule gets no more metadata after a minute, until the user has a rule again.
func (r *Rules) Authorize(ctx context.Context, a Access) bool {
	if q := inquiry.From(ctx); q != nil {
		r.answer(q, a.User)
	}
	return r.Line(a) > 0
}

func (r *Rules) answer(q *inquiry.Inquiry, user string) {
	q.Consulted.Store(true)
	if r != nil && r.locked[user] {
		q.Locked.Store(true)
	}

	for one := range r.of(user) {
		q.Listed.Store(true)
		if slices.Contains(one.operations, mirror) {
			q.Mirrors.Store(true)
		}
	}
}

// Line returns the number, from 1, of a line whose rule allows a, or 0 if none does.
func (r *Rules) Line(a Access) int {
	for one := range r.of(a.User) {
		if one.allows(&a) {
			return one.line
		}
	}
	return 0
}

// of yields the rules for a user, first those that have its whole name.
func (r *Rules) of(user string) iter.Seq[rule] {
	return func(yield func(rule) bool) {
		if r == nil || r.locked[user] {
			return
		}

		for _, one := range r.byUser[user] {
			if !yield(one) {
				return
			}
		}

		for _, some := range r.byPrefix {
			if !strings.HasPrefix(user, some.prefix) {
				continue
			}
			for _, one := range some.rules {
				if !yield(one) {
					return
				}
			}
		}
	}
}

func (r rule) allows(a *Access) bool {
	var name string
	switch r.kind {
	case "":
		name = cmp.Or(a.Topic, a.Group, a.Store, a.Producer)
	case "topic":
		name = a.Topic
	case "group":
		name = a.Group
	case "store":
		name = a.Store
	case "producer":
		name = a.Producer
	case "queue":
		if a.Queue != "" {
			name = a.Topic + "/" + a.Queue
		}
	}

	matches := name == r.name || (r.prefix && strings.HasPrefix(name, r.name))
	if !matches || (name == "" && r.kind != "") {
		return false
	}

	switch {
	case slices.Contains(r.operations, a.Operation):
		return true
	case a.Operation == Read && a.ViewOnly:
		return slices.Contains(r.operations, view)
	case a.Operation == Write && a.MirrorOnly:
		return slices.Contains(r.operations, mirror)
	}
	return false
}
