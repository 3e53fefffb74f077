package console

import (
	"bytes"
	"encoding/json"
	"html/template"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// duration rewrites a duration of the API as people write it: 14d for 336h0m0s.
func duration(text string) string {
	d, err := time.ParseDuration(text)
	if err != nil {
		return text
	}
	return units.FormatDuration(d)
}

// age is duration without fractions of a second.
func age(text string) string {
	d, err := time.ParseDuration(text)
	if err != nil {
		return text
	}
	return units.FormatDuration(d.Round(time.Second))
}

// keeps describes which records a topic keeps.
func keeps(t api.TopicAnswer) string {
	var limits []string
	if t.KeepAge != "" {
		limits = append(limits, duration(t.KeepAge))
	}
	if t.KeepBytes != 0 {
		limits = append(limits, units.FormatBytes(t.KeepBytes))
	}
	if t.Compact || len(limits) == 0 {
		return t.Keeps()
	}
	return strings.Join(limits, ", ")
}

// advice marks the commands in a problem's advice, which are in backquotes.
func advice(text string) template.HTML {
	var html strings.Builder
	for i, piece := range strings.Split(text, "`") {
		piece = template.HTMLEscapeString(piece)
		if i%2 == 1 {
			piece = "<code>" + piece + "</code>"
		}
		html.WriteString(piece)
	}
	return template.HTML(html.String())
}

// maxDepth bounds the nesting of JSON that is indented, whose size grows with its square.
const maxDepth = 16

// value returns a value as text that is safe to show, with a JSON object or array indented.
func value(c api.Content) string {
	if c.Value == nil || len(*c.Value) < c.Size || !isShallowJSON(*c.Value) {
		return c.ValueText()
	}
	var text bytes.Buffer
	err := json.Indent(&text, []byte(strings.TrimSpace(*c.Value)), "", "  ")
	if flat := strings.ReplaceAll(text.String(), "\n", ""); err != nil || quote.Terminal(flat) != flat {
		return c.ValueText()
	}
	return text.String()
}

// isShallowJSON reports whether text begins with an object or array within maxDepth.
func isShallowJSON(text string) bool {
	tokens := json.NewDecoder(strings.NewReader(text))
	tokens.UseNumber()
	for depth := 0; depth <= maxDepth; {
		switch token, err := tokens.Token(); {
		case token == json.Delim('{'), token == json.Delim('['):
			depth++
		case err != nil, depth == 0:
			return false
		case token == json.Delim('}'), token == json.Delim(']'):
			depth--
			if depth == 0 {
				return true
			}
		}
	}
	return false
}
