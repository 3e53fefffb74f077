package statuspage

import (
	"crypto/sha256"
	_ "embed"
	"encoding/base64"
	"fmt"
	"html/template"
	"io"
	"strings"
	"sync"
)

var (
	//go:embed assets/page.html
	markup string
	//go:embed assets/page.css
	style string
	//go:embed assets/page.js
	script string
)

var pageTemplate = sync.OnceValues(func() (*template.Template, error) {
	return template.New("page").Funcs(template.FuncMap{
		"number": number,
		"size":   size,
		"style":  func() template.CSS { return template.CSS(style) },
		"script": func() template.JS { return template.JS(script) },
	}).Parse(markup)
})

// securityPolicy allows only the page's own style and script.
var securityPolicy = sync.OnceValue(func() string {
	hash := func(text string) string {
		sum := sha256.Sum256([]byte(strings.ReplaceAll(text, "\r\n", "\n"))) // as a browser parses it
		return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
	}
	return "default-src 'none'; base-uri 'none'; connect-src 'self'; form-action 'self'; img-src data:; " +
		"style-src " + hash(style) + "; script-src " + hash(script)
})

func render(w io.Writer, s *snapshot, q query) error {
	page, err := pageTemplate()
	if err != nil {
		return err
	}
	return page.Execute(w, struct {
		All        *snapshot
		Query      query
		Topics     table[*topicRow]
		Partitions table[*partition]
		Groups     table[groupRow]
		Queues     table[*queueRow]
		Machines   table[machineRow]
	}{
		s, q,
		paginate(q, "topics", s.Topics, func(t *topicRow) bool { return q.matches(t.Name) }),
		paginate(q, "partitions", s.Partitions, q.matchesPartition),
		paginate(q, "groups", s.Groups, func(g groupRow) bool { return q.matches(g.Name) || q.matches(strings.Split(g.TopicNames, ", ")...) }),
		paginate(q, "queues", s.Queues, func(r *queueRow) bool { return q.matches(r.Name, r.Topic) }),
		paginate(q, "machines", s.Machines, func(m machineRow) bool { return q.matches(m.Topic) }),
	})
}

// number formats an integer of any type with thousands separators.
func number(n any) string {
	text := fmt.Sprintf("%d", n)
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// size formats a number of bytes in binary units.
func size(bytes int64) string {
	if bytes < 1024 {
		return fmt.Sprintf("%d B", bytes)
	}
	value, unit := float64(bytes)/1024, 0
	for ; value >= 1024; unit++ {
		value /= 1024
	}
	return fmt.Sprintf("%.1f %ciB", value, "KMGTPE"[unit])
}
