package console

import (
	"strings"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A fleet is the sources that mirrors copy into a topic.
type fleet struct {
	Total, Stopped, Silent int
	Matches                []api.MirrorSource // of the page's filter, the worst first
}

// Fleet returns the sources of the page's topic, or nil if it has none.
func (p *page) Fleet() *fleet {
	all, _ := p.Parts["listMirrorSources"].Data.([]api.MirrorSource)
	if len(all) == 0 {
		return nil
	}

	f := &fleet{Total: len(all)}
	filter := strings.ToLower(strings.TrimSpace(p.Query.Get("source")))
	for _, s := range all {
		if s.Stopped != "" {
			f.Stopped++
		}
		if s.Silent {
			f.Silent++
		}
		if strings.Contains(strings.ToLower(s.Source), filter) {
			f.Matches = append(f.Matches, s)
		}
	}
	return f
}
