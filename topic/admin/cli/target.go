package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"

	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A target holds the flags with which this run reaches its cluster. Every command that the run prints gets them,
// because the shell into which it is pasted may default to another cluster. They are addresses and the paths of
// files that were read, and never a secret. A nil target has none.
type target struct {
	flags    string // with a leading space
	commands func() map[string][]string
}

func (t *target) set(words []string) {
	if t != nil && len(words) > 0 {
		t.flags = " " + quote.Shell(words...)
		t.commands = sync.OnceValue(func() map[string][]string { return completions(context.Background()) })
	}
}

// addToUndo adds the flags to the commands of an effect.
func (t *target) addToUndo(e *api.Effect) {
	if t != nil {
		*e = e.WithFlags(t.flags)
	}
}

// addToResponse is addToUndo for the effect in a response. It keeps all other bytes, for -json prints them.
func (t *target) addToResponse(response json.RawMessage) json.RawMessage {
	var found struct {
		Effect struct{ Undo json.RawMessage }
	}
	var e api.Effect
	if json.Unmarshal(response, &found) != nil || json.Unmarshal(found.Effect.Undo, &e.Undo) != nil || len(e.Undo) == 0 {
		return response
	}

	t.addToUndo(&e)
	undo, _ := json.Marshal(e.Undo) // strings cannot fail
	return bytes.Replace(response, found.Effect.Undo, undo, 1)
}

// addToAdvice adds the flags to each command between backquotes that calls a node.
func (t *target) addToAdvice(text string) string {
	if t == nil || t.flags == "" {
		return text
	}

	return api.AddFlags(text, t.flags, func(words []string) bool {
		accepted, isStep := t.commands()[strings.Join(words[:min(2, len(words))], " ")]
		if !isStep {
			accepted = t.commands()[words[0]]
		}
		return slices.Contains(accepted, "-https") // a node has -http too
	})
}
