package api

import (
	"regexp"
	"slices"
	"strings"
)

// PreferBare, in the header Prefer, asks for undos and advice without -http. The caller adds its own flags.
const PreferBare = "commands=bare"

// WithFlags returns e with flags at the end of each undo. flags is empty or begins with a space.
func (e Effect) WithFlags(flags string) Effect {
	e.Undo = slices.Clone(e.Undo)
	for i := range e.Undo {
		e.Undo[i] += flags
	}
	return e
}

// quotedCommand matches a command between backquotes. A backquote between single quotes does not end it.
var quotedCommand = regexp.MustCompile("`(?:stele|{cli}) [a-z](?:\\\\'|[^`']|'[^']*')*`")

// AddFlags adds flags to each command between backquotes that calls a node. callsNode gets the words after the
// program's name.
func AddFlags(text, flags string, callsNode func(words []string) bool) string {
	return quotedCommand.ReplaceAllStringFunc(text, func(quoted string) string {
		words := strings.Fields(strings.Trim(quoted, "`"))[1:]
		if !callsNode(words) || slices.Contains(words, "-h") {
			return quoted
		}
		return strings.TrimSuffix(quoted, "`") + flags + "`"
	})
}

// AdviceCallsNode reports whether a command in the advice of a problem takes -http.
func AdviceCallsNode(words []string) bool {
	if words[0] == "archive" && len(words) > 1 {
		return !slices.Contains([]string{"histories", "init", "read", "verify"}, words[1])
	}
	return words[0] != "cert" && words[0] != "rules"
}
