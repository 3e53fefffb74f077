package auth

import (
	"slices"
	"strings"
	"unicode"

	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/storage"
)

// Mistakes lists the users, names and operations in the rules that match nothing, or only what is very
// unlikely to be meant, in the order of their lines. It does not know which users and topics exist.
func (r *Rules) Mistakes() []*RuleError {
	if r == nil {
		return nil
	}
	return slices.Clone(r.mistakes)
}

func (r *Rules) note(line int, value, want string) {
	if want != "" {
		r.mistakes = append(r.mistakes, &RuleError{Line: line, Value: value, Allowed: want})
	}
}

// The next functions return what to write instead, without quoting their argument, or "".

func punctuationMistake(word string) string {
	switch {
	case strings.ContainsAny(word, "\"'`“”‘’"):
		return "a name without quotes"
	case strings.ContainsAny(word, ";|[]{}"):
		return "names that are separated by commas, without brackets"
	case strings.ContainsFunc(word, func(r rune) bool { return !unicode.IsGraphic(r) }):
		return "a name without invisible characters"
	}
	return ""
}

func userMistake(user string) string {
	switch {
	case strings.HasPrefix(strings.ToLower(user), "user:"):
		return "the user's name, without User:"
	case strings.HasSuffix(user, ":"):
		return "the user's name, without a colon after it"
	case strings.HasPrefix(user, "//"):
		return "# to begin a comment"
	case strings.HasPrefix(user, "@"):
		return "the name of a client's user; members have every right, and users have no groups"
	}
	return punctuationMistake(user)
}

func nameMistake(r rule) string {
	if want := punctuationMistake(r.name); want != "" {
		return want
	}

	const plain = "a name of 1 to 179 of A-Z a-z 0-9 . _ -"
	topic, queue, hasQueue := strings.Cut(r.name, "/")
	_, _, isStore := reserved.Split(topic + "x") // or the start of the names of stores
	switch {
	case r.kind == "group" || r.kind == "producer": // their names are almost any text
	case isStore, topic == reserved.Prefix && r.prefix:
		return "store:NAME for a store, without its kind and the prefix of its topic"
	case r.name == "." && r.prefix:
		return "* for every name; a name is no regular expression"
	case r.kind == "queue" && hasQueue:
		if !fits(topic, false) || !fits(queue, r.prefix) {
			return "queue:TOPIC/QUEUE, each " + plain
		}
	case hasQueue && r.kind != "store":
		return "queue:TOPIC/QUEUE for a queue, or group:NAME for a group"
	case !fits(r.name, r.prefix) && r.kind == "":
		return plain + ", or group:NAME for a group with another"
	case !fits(r.name, r.prefix):
		return plain
	}
	return ""
}

// fits reports whether a topic, queue or store can have a name, or one with a prefix.
func fits(name string, prefix bool) bool {
	return storage.ValidateName(name) == nil || (prefix && storage.ValidateName(name+"x") == nil)
}

// applicable lists the operations that are ever asked for, by the kinds that lack some.
var applicable = map[string][]string{
	"queue":    {"describe", "view", "read", "create", "alter", "delete"},
	"group":    {"describe", "view", "read", "alter", "delete"},
	"producer": {"write"},
	"store":    {"describe", "view", "read", "write", "create", "alter", "delete"},
}

// operationsMistake reports a list of which no operation applies to a kind. One is enough, since a line
// can have names of several kinds.
func operationsMistake(kind, operations string) string {
	some, limited := applicable[kind]
	for op := range strings.SplitSeq(operations, ",") {
		if !limited || op == "all" || slices.Contains(some, op) {
			return ""
		}
	}
	return "an operation on a " + kind + ": " + strings.Join(some, ", ")
}
