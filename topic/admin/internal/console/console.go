// Package console serves the admin API's operations as web pages.
//
// Pages are rendered on the server, from the results of operations that run as the request's user.
// They have no script and only relative links, so they work below any prefix. Every change is a
// form that is generated from the operation's declaration.
package console

import (
	"bytes"
	"cmp"
	_ "embed"
	"fmt"
	"html/template"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/command/webpage"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

var (
	//go:embed assets/console.html
	markup string
	//go:embed assets/console.css
	ownStyle string
)

var style = webpage.Style + ownStyle

var templates = sync.OnceValues(func() (*template.Template, error) {
	return template.New("").Funcs(template.FuncMap{
		"style":    func() template.CSS { return template.CSS(style) },
		"number":   webpage.Number,
		"orZero":   func(n *uint64) uint64 { return *cmp.Or(n, new(uint64)) },
		"text":     api.Printable,
		"link":     link,
		"join":     strings.Join,
		"size":     func(n int) string { return webpage.Size(int64(n)) },
		"bytes":    units.FormatBytes,
		"duration": duration,
		"age":      age,
		"keeps":    keeps,
		"advice":   advice,
		"value":    value,
		"time":     func(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05Z") },
	}).Parse(markup)
})

type console struct {
	server *server.Server
	ops    map[string]*server.Op // by name
	policy string
	sent   submissions
}

// Mount adds the console's routes to s.
func Mount(s *server.Server) {
	c := &console{
		server: s,
		ops:    map[string]*server.Op{},
		policy: "default-src 'none'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; " +
			"img-src data:; style-src " + webpage.Hash(style),
	}
	for _, o := range server.Operations() {
		c.ops[o.Name] = o
	}

	for _, entrance := range []string{"GET /{$}", "GET /console"} {
		s.Handle(entrance, func(w http.ResponseWriter, _ *http.Request) error {
			w.Header().Set("Location", "console/") // http.Redirect would lose the prefix
			w.WriteHeader(http.StatusSeeOther)
			return nil
		})
	}

	for pattern, fill := range map[string]func(*page){
		"GET /console/{$}":    (*page).overview,
		"GET /console/topic":  (*page).topic,
		"GET /console/queue":  (*page).queue,
		"GET /console/group":  (*page).group,
		"GET /console/store":  (*page).store,
		"GET /console/do":     (*page).form,
		"POST /console/do":    (*page).submit,
		"GET /console/result": (*page).result,
	} {
		s.Handle(pattern, func(w http.ResponseWriter, r *http.Request) error {
			p := &page{
				console: c,
				w:       w,
				r:       r,
				Query:   r.URL.Query(),
				User:    server.UserOf(r.Context()),
				Parts:   map[string]*part{},
				status:  http.StatusOK,
			}
			p.Cluster, p.Node = s.Names()

			w.Header().Set("Cache-Control", "no-store")
			w.Header().Set("Content-Security-Policy", c.policy)
			w.Header().Set("Referrer-Policy", "same-origin")
			w.Header().Set("X-Content-Type-Options", "nosniff")

			fill(p)
			return p.render()
		})
	}
}

// A page is one request, and the data of its template.
type page struct {
	*console
	w        http.ResponseWriter
	r        *http.Request
	template string // empty if the response was written
	status   int
	loading  sync.WaitGroup

	Title, Cluster, Node string
	User                 server.User
	Query                url.Values
	Parts                map[string]*part // by operation
	Problems             []notice
	Form                 *form
}

// A part is the result of an operation. A page shows its other parts if one fails.
type part struct {
	Data  any // nil after an error
	Error string
}

// partTimeout bounds the wait for a part, so that a page appears although a quorum is lost.
const partTimeout = "4s"

// load starts an operation whose result is one of the page's Parts.
func (p *page) load(name string, pairs ...string) { p.Parts[name] = p.start(name, pairs...) }

// start starts an operation with the given names and values. Empty values are left out.
func (p *page) start(name string, pairs ...string) *part {
	o := p.ops[name]
	result := new(part)
	if !p.May(name) {
		result.Error = fmt.Sprintf("This needs %v access.", o.Access)
		return result
	}

	values := url.Values{"timeout": {partTimeout}}
	for pair := range slices.Chunk(pairs, 2) {
		if pair[1] != "" {
			values.Set(pair[0], pair[1])
		}
	}

	p.loading.Go(func() {
		if data, err := p.server.Call(p.w, p.r, o, values); err != nil {
			result.Error = err.Error()
		} else {
			result.Data = data
		}
	})
	return result
}

// from returns the named parameters of the page, for load.
func (p *page) from(names ...string) (pairs []string) {
	for _, name := range names {
		pairs = append(pairs, name, p.Query.Get(name))
	}
	return pairs
}

func (p *page) render() error {
	p.loading.Wait()
	if p.template == "" {
		return nil
	}
	var body bytes.Buffer
	all, err := templates()
	if err == nil {
		err = all.ExecuteTemplate(&body, p.template, p)
	}
	if err != nil {
		return fmt.Errorf("console: %w", err)
	}
	p.w.Header().Set("Content-Type", "text/html; charset=utf-8")
	p.w.WriteHeader(p.status)
	_, _ = body.WriteTo(p.w) // the client may have gone
	return nil
}

// May reports whether the user may perform an operation.
func (p *page) May(name string) bool { return p.User.Access >= p.ops[name].Access }

// link returns the relative URL of a page with the given names and values.
func link(page string, pairs ...any) string { return page + "?" + with(url.Values{}, pairs...) }

func with(values url.Values, pairs ...any) string {
	for pair := range slices.Chunk(pairs, 2) {
		if name, value := fmt.Sprint(pair[0]), fmt.Sprint(pair[1]); value == "" {
			values.Del(name)
		} else {
			values.Set(name, value)
		}
	}
	return values.Encode()
}

// With returns the URL of this page with some parameters changed.
func (p *page) With(pairs ...any) string { return "?" + with(maps.Clone(p.Query), pairs...) }

// tableRows is the number of rows that a table shows at once.
const tableRows = 25

// A table is a part of a slice, with links to the others.
type table struct {
	Rows               any
	First, Last, Total int
	Previous, Next     string
}

// Table returns the part of rows, a slice, that the parameter with the table's name selects.
func (p *page) Table(name string, rows any) table {
	all := reflect.ValueOf(rows)
	skip, _ := strconv.Atoi(p.Query.Get(name)) // anything else shows the start
	skip = max(min(skip, all.Len()-1), 0)
	t := table{First: skip + 1, Last: min(skip+tableRows, all.Len()), Total: all.Len()}
	t.Rows = all.Slice(skip, t.Last).Interface()
	if skip > 0 {
		t.Previous = p.With(name, max(skip-tableRows, 0)) + "#" + name
	}
	if t.Last < t.Total {
		t.Next = p.With(name, t.Last) + "#" + name
	}
	return t
}
