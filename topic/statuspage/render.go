package statuspage

import (
	_ "embed"
	"html/template"
	"io"
	"strings"
	"sync"

	"github.com/stelelog/stele/internal/command/webpage"
	"github.com/stelelog/stele/internal/health/status"
)

var (
	//go:embed assets/page.html
	markup string
	//go:embed assets/page.js
	script string
)

var pageTemplate = sync.OnceValues(func() (*template.Template, error) {
	return template.New("page").Funcs(template.FuncMap{
		"number": webpage.Number,
		"join":   strings.Join,
		"size":   webpage.Size,
		"style":  func() template.CSS { return template.CSS(webpage.Style) },
		"script": func() template.JS { return template.JS(script) },
	}).Parse(markup)
})

// securityPolicy allows only the page's own style and script.
var securityPolicy = sync.OnceValue(func() string {
	return "default-src 'none'; base-uri 'none'; connect-src 'self'; form-action 'self'; img-src data:; " +
		"style-src " + webpage.Hash(webpage.Style) + "; script-src " + webpage.Hash(script)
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
		Groups     table[status.GroupLag]
		Queues     table[*queueRow]
		Machines   table[machineRow]
	}{
		s, q,
		paginate(q, "topics", s.Topics, func(t *topicRow) bool { return q.matches(t.Name) }),
		paginate(q, "partitions", s.Partitions, q.matchesPartition),
		paginate(q, "groups", s.Groups, func(g status.GroupLag) bool { return q.matches(g.Name) || q.matches(g.TopicNames...) }),
		paginate(q, "queues", s.Queues, func(r *queueRow) bool { return q.matches(r.Name, r.Topic) }),
		paginate(q, "machines", s.Machines, func(m machineRow) bool { return q.matches(m.Topic) }),
	})
}
