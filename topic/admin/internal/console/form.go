package console

import (
	"cmp"
	"context"
	"crypto/rand"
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
	outcome
	ID      string // identifies this copy of it when it is sent
	Fields  []field
	Typed   string // what the operator must type; empty if nothing
	Current string // what it changes, unless the fields show that
	Shown   string // the values for which Effect was found
	Back    string
}

// unknown is the outcome of an error that may have had an effect.
const unknown = "unknown"

type field struct {
	server.Param
	Value string
	Was   *string // the setting's value when the form was opened
	Fixed bool    // it names the target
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
		p.fillIn(p.ops[name], p.Parts[name].Data)
	}
}

// fillIn puts the current settings into the form, from the result of an operation.
func (p *page) fillIn(o *server.Op, result any) {
	settings := settingsOf(p.Form.Op, result)
	if len(settings) == 0 {
		p.Form.Current = describe(o, p.Query, result)
	}
	for i := range p.Form.Fields {
		f := &p.Form.Fields[i]
		if value, ok := settings[f.Name]; ok {
			f.Value = cmp.Or(f.Value, value)
			f.Was = &value
		}
	}
}

// formValues returns the parameters of the form's operation that have a value, and the settings
// that were changed.
func (p *page) formValues() url.Values {
	values := maps.Clone(p.Query)
	maps.DeleteFunc(values, func(name string, v []string) bool {
		return name == "op" || name == "confirm" || name == "shown" || name == "form" || strings.HasPrefix(name, was) ||
			(len(v) == 1 && v[0] == p.Query.Get(was+name))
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
	p.Form.Effect = effect.Text(program)
	p.Form.Shown = shown
	return nil
}

// program is the name of the command in an effect.
const program = "stele"

// newForm sets p.Form, or responds that there is no such form.
func (p *page) newForm() bool {
	o := p.ops[p.Query.Get("op")]
	get := p.Query.Get
	if o == nil || o.Form == nil {
		http.NotFound(p.w, p.r)
		return false
	}

	f := &form{Op: o, ID: rand.Text(), Typed: get(o.Confirm), Back: backLink(o.Form.Back, p.Query)}
	for _, param := range o.Params {
		field := field{Param: param, Value: get(param.Name), Fixed: param.InPath}
		if p.Query.Has(was + param.Name) {
			field.Was = new(get(was + param.Name))
		}
		f.Fields = append(f.Fields, field)
	}

	p.template = "form"
	p.Title = strings.ToUpper(o.Summary[:1]) + o.Summary[1:]
	p.Form = f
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

// submit performs the operation of a form. It shows the form again after an error that has
// changed nothing, and if the operator has not yet seen the effect of its values.
func (p *page) submit() {
	p.r.Body = http.MaxBytesReader(p.w, p.r.Body, 64<<10)
	if err := p.r.ParseForm(); err != nil {
		http.Error(p.w, "console: malformed form", http.StatusBadRequest)
		return
	}
	p.Query = p.r.PostForm
	p.r.Body = http.NoBody

	if !p.newForm() {
		return
	}
	f := p.Form
	values := p.formValues()

	if f.HasEffect() && p.Query.Has("shown") && p.Query.Get("shown") != values.Encode() {
		if err := p.preview(); err != nil {
			p.status = server.StatusOf(err)
			f.Error = new(server.ErrorOf(err))
		}
		return
	}

	if f.Confirm != "" && strings.TrimSpace(p.Query.Get("confirm")) != f.Typed {
		p.status = http.StatusBadRequest
		f.Error = &api.AnswerError{Error: "The name does not match.", Outcome: stele.OutcomeRefused.String()}
		if f.HasEffect() && p.Query.Has("shown") {
			_ = p.preview() // submitting the form reports an error
		}
		return
	}

	if f.Streams() {
		if err := p.download(values); err != nil {
			p.status = server.StatusOf(err)
			f.Error = new(server.ErrorOf(err))
		}
		return
	}

	id := p.Query.Get("form")
	sub := p.sent.once(p.User.Name, cmp.Or(id, f.ID), func(sub *submission) { sub.outcome, sub.status = p.perform(values) })
	if id != "" && sub.changed() { // a script sends none, and gets the result at once
		p.showResult(sub)
		return
	}

	p.status = sub.status
	f.outcome = sub.outcome
	if sub.changed() {
		p.template = "result"
	}
}

// perform performs the form's operation, and returns its outcome with an HTTP status.
func (p *page) perform(values url.Values) (out outcome, status int) {
	o := p.Form.Op
	values.Set("timeout", "25s") // less than the server's limit for writing the response
	// A second click abandons the first request, and waits for its result.
	result, effect, err := p.server.CallWithEffect(p.w, p.r.WithContext(context.WithoutCancel(p.r.Context())), o, values)
	if effect != nil {
		out.Effect = effect.Text(program)
	}
	if err != nil {
		out.Error = new(server.ErrorOf(err))
		return out, server.StatusOf(err)
	}
	if o.Form.Shows != "" {
		out.Done = settingsText(o, settingsOf(o, result))
	}
	out.Done = cmp.Or(out.Done, describe(o, values, result), "Done.")
	return out, http.StatusOK
}

// download sends the result of the form's streaming operation as a file.
func (p *page) download(values url.Values) error {
	name := p.Cluster + time.Now().UTC().Format("-20060102T150405Z.bak")
	p.w.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name}))
	switch err := p.server.Stream(p.w, p.r, p.Form.Op, values); {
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
