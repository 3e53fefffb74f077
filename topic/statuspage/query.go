package statuspage

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

const (
	pageSize  = 25
	maxSearch = 256 // bytes
)

// A query selects the rows to show.
type query struct {
	Search string // part of a topic, group or queue name, or a whole topic/partition
	State  string // label of a partition condition
	table  string // that page applies to
	page   int    // from 1
}

func parseQuery(v url.Values) (q query, err error) {
	q = query{Search: strings.TrimSpace(v.Get("q")), State: v.Get("state"), table: v.Get("table"), page: 1}
	for _, name := range []string{"q", "state"} {
		if n := len(v.Get(name)); n > maxSearch {
			return q, fmt.Errorf("statuspage: %s has %d bytes, want at most %d", name, n, maxSearch)
		}
	}
	if v.Has("page") {
		if q.page, err = strconv.Atoi(v.Get("page")); err != nil || q.page < 1 {
			return q, fmt.Errorf("statuspage: page is %.20q, want a number from 1", v.Get("page"))
		}
	}
	return q, nil
}

// link returns the relative URL of a page of a table, with the filters of q.
func (q query) link(table string, page int) string {
	v := url.Values{"table": {table}, "page": {strconv.Itoa(page)}}
	if q.Search != "" {
		v.Set("q", q.Search)
	}
	if q.State != "" {
		v.Set("state", q.State)
	}
	return "?" + v.Encode() + "#" + table
}

// matches reports whether any name matches the search. A slash makes the match exact.
func (q query) matches(names ...string) bool {
	want, _, exact := strings.Cut(strings.ToLower(q.Search), "/")
	return slices.ContainsFunc(names, func(name string) bool {
		name = strings.ToLower(name)
		return name == want || (!exact && strings.Contains(name, want))
	})
}

func (q query) matchesPartition(p *partition) bool {
	_, index, _ := strings.Cut(q.Search, "/")
	return q.matches(p.Topic.Name) && (q.State == "" || q.State == p.State.Label) && (index == "" || index == strconv.Itoa(int(p.Index)))
}

// A table is one page of matching rows.
type table[T any] struct {
	Rows               []T
	First, Last, Total int
	Previous, Next     string // links, if there is such a page
}

func paginate[T any](q query, name string, all []T, match func(T) bool) table[T] {
	rows := slices.DeleteFunc(slices.Clone(all), func(row T) bool { return !match(row) })
	page := 1
	pages := max((len(rows)+pageSize-1)/pageSize, 1)
	if q.table == name {
		page = min(q.page, pages)
	}
	t := table[T]{First: (page-1)*pageSize + 1, Last: min(page*pageSize, len(rows)), Total: len(rows)}
	t.Rows = rows[t.First-1 : t.Last]
	if page > 1 {
		t.Previous = q.link(name, page-1)
	}
	if page < pages {
		t.Next = q.link(name, page+1)
	}
	return t
}
