package console

import (
	"cmp"
	"fmt"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

// A form asks for the parameters of an operation, or shows its result.
type form struct {
	*server.Op
	Fields  []field
	Typed   string // what the operator must type; empty if nothing
	Current string // the settings that it changes
	Effect  string // what it does with these values
	Shown   string // the values for which Effect was found
	Error   *api.AnswerError
	Result  string
	Back    string
}

type field struct {
	server.Param
	Value string
	Fixed bool // it names the target
}

// About returns the field's description.
func (f field) About() string { return strings.ReplaceAll(f.Help, "`", "") }

// form shows the form that the page's parameters select and fill in.
func (p *page) form() {
	if !p.newForm() {
		return
	}
	var target []string
	for _, f := range p.Form.Fields {
		if f.Fixed {
			target = append(target, f.Name, f.Value)
		}
	}
	name := p.Form.Form.Shows
	if name != "" {
		p.load(name, target...)
	}
	if _, _, err := p.Form.Parse(p.formValues()); err == nil && p.Form.HasEffect() && p.May(p.Form.Name) {
		_ = p.preview() // submitting the form reports an error
	}
	if name != "" {
		p.loading.Wait()
		p.Form.Current = describe(p.ops[name], p.Query, p.Parts[name].Data)
	}
}

// formValues returns the parameters of the form's operation that have a value.
func (p *page) formValues() url.Values {
	values := maps.Clone(p.Query)
	maps.DeleteFunc(values, func(name string, v []string) bool {
		return name == "op" || name == "confirm" || name == "shown" || len(v) == 1 && v[0] == ""
	})
	return values
}

// preview puts the effect of the form's values into the form. It returns an error only if the
// operation would be refused.
func (p *page) preview() error {
	values := p.formValues()
	shown := values.Encode()
	values.Set("timeout", partTimeout)
	result, err := p.server.Call(p.w, p.r, p.Form.DryRun(), values)
	effect, _ := result.(api.Effect)
	switch {
	case err == nil:
	case server.ErrorOf(err).Outcome == stele.OutcomeRefused.String():
		return err
	default:
		effect = api.Effect{Summary: "not known: " + err.Error()}
	}
	p.Form.Effect, p.Form.Shown = effect.Text(program), shown
	return nil
}

// program is the name of the command in an effect.
const program = "stele"

// newForm sets p.Form, or responds that there is no such form.
func (p *page) newForm() bool {
	o, get := p.ops[p.Query.Get("op")], p.Query.Get
	if o == nil || o.Form == nil {
		http.NotFound(p.w, p.r)
		return false
	}
	f := &form{Op: o, Typed: get(o.Confirm), Back: backLink(o.Form.Back, p.Query)}
	for _, param := range o.Params {
		f.Fields = append(f.Fields, field{param, get(param.Name), param.InPath})
	}
	p.template, p.Title, p.Form = "form", strings.ToUpper(o.Summary[:1])+o.Summary[1:], f
	return true
}

// backLink fills in the parameters of a Form's Back.
func backLink(back string, given url.Values) string {
	page, query, ok := strings.Cut(back, "?")
	if !ok {
		return page
	}
	var pairs []any
	for param := range strings.SplitSeq(query, "&") {
		name, value, _ := strings.Cut(param, "=")
		pairs = append(pairs, name, cmp.Or(value, given.Get(name)))
	}
	return link(page, pairs...)
}

// submit performs the operation of a form. It shows the form again after an error, and if the
// operator has not yet seen the effect of its values.
func (p *page) submit() {
	p.r.Body = http.MaxBytesReader(p.w, p.r.Body, 64<<10)
	if err := p.r.ParseForm(); err != nil {
		http.Error(p.w, "console: malformed form", http.StatusBadRequest)
		return
	}
	p.Query, p.r.Body = p.r.PostForm, http.NoBody
	if !p.newForm() {
		return
	}
	f, values := p.Form, p.formValues()
	if f.HasEffect() && p.Query.Has("shown") && p.Query.Get("shown") != values.Encode() {
		if err := p.preview(); err != nil {
			p.status, f.Error = server.StatusOf(err), new(server.ErrorOf(err))
		}
		return
	}
	if f.Confirm != "" && strings.TrimSpace(p.Query.Get("confirm")) != f.Typed {
		p.status, f.Error = http.StatusBadRequest, &api.AnswerError{Error: "The name does not match.", Outcome: stele.OutcomeRefused.String()}
		return
	}
	if err := p.perform(values); err != nil {
		p.status, f.Error = server.StatusOf(err), new(server.ErrorOf(err))
	}
}

func (p *page) perform(values url.Values) error {
	o := p.Form.Op
	if !o.Streams() {
		values.Set("timeout", "25s") // less than the server's limit for writing the response
		result, effect, err := p.server.CallWithEffect(p.w, p.r, o, values)
		if effect != nil {
			p.Form.Effect = effect.Text(program)
		}
		if err == nil {
			p.Form.Result = cmp.Or(describe(o, values, result), "Done.")
		}
		return err
	}
	name := p.Cluster + time.Now().UTC().Format("-20060102T150405Z.bak")
	p.w.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name}))
	switch err := p.server.Stream(p.w, p.r, o, values); {
	case server.WasSent(err):
		panic(http.ErrAbortHandler) // browsers ignore trailers, and would keep the partial file as complete
	case err != nil:
		p.w.Header().Del("Content-Disposition")
		return err
	}
	p.template = ""
	return nil
}

// describe formats an operation's result, which may be nil, as its command does.
func describe(o *server.Op, given url.Values, result any) string {
	switch result := result.(type) {
	case api.DepartureAnswer:
		return fmt.Sprintf("%s %s; partitions still to move: %d", result.Name, result.Departure, result.Replicas)
	case api.OrderAnswer:
		return result.Done
	}
	values := url.Values{}
	for _, param := range o.Params {
		if v := given.Get(param.Name); v != "" {
			values.Set(param.Name, v)
		}
	}
	in, _, err := o.Parse(values)
	if err != nil || result == nil || o.Print == nil {
		return ""
	}
	var text strings.Builder
	o.Print(&text, in, result)
	return text.String()
}
