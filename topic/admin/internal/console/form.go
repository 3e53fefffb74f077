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

// actions lists the operations that have a form, with the one whose result the form shows first.
var actions = map[string]string{
	"configureTopic": "topicSettings", "deleteTopic": "", "undeleteTopic": "", "moveReplica": "",
	"configureQueue": "describeQueue", "redrive": "", "replayQueue": "", "pauseQueue": "", "resumeQueue": "", "cancelJob": "", "cancelScheduled": "",
	"resetGroup": "", "seekGroup": "", "deleteGroup": "",
	"deleteKeys": "", "breakLease": "",
	"decommission": "planDecommission", "cancelDecommission": "", "backup": "",
}

// A form asks for the parameters of an operation, or shows its result.
type form struct {
	*server.Op
	Fields  []field
	Typed   string // what the operator must type; empty if nothing
	Current string // the settings that it changes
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
	if name := actions[p.Form.Name]; name != "" {
		p.load(name, target...)
		p.loading.Wait()
		p.Form.Current = describe(p.ops[name], p.Query, p.Parts[name].Data)
	}
}

// newForm sets p.Form, or responds that there is no such form.
func (p *page) newForm() bool {
	if _, ok := actions[p.Query.Get("op")]; !ok {
		http.NotFound(p.w, p.r)
		return false
	}
	o, get := p.ops[p.Query.Get("op")], p.Query.Get
	f := &form{Op: o, Typed: get(o.Confirm), Back: "./"}
	for _, param := range o.Params {
		f.Fields = append(f.Fields, field{param, get(param.Name), param.InPath})
	}
	switch {
	case get("queue") != "" && o.Name == "redrive":
		f.Back = link("queue", "topic", get("topic"), "queue", get("queue"), "state", "dead")
	case o.Name == "cancelScheduled":
		f.Back = link("store", "kind", "schedule", "store", get("store"))
	case get("queue") != "":
		f.Back = link("queue", "topic", get("topic"), "queue", get("queue"))
	case get("group") != "" && o.Name != "deleteGroup":
		f.Back = link("group", "group", get("group"))
	case o.Name == "deleteKeys":
		f.Back = link("store", "kind", "kv", "store", get("store"))
	case o.Name == "breakLease":
		f.Back = link("store", "kind", "lease", "store", get("store"))
	case get("topic") != "" && o.Name != "deleteTopic":
		f.Back = link("topic", "topic", get("topic"))
	}
	p.template, p.Title, p.Form = "form", strings.ToUpper(o.Summary[:1])+o.Summary[1:], f
	return true
}

// submit performs the operation of a form. After an error, it shows the form again.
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
	f, values := p.Form, maps.Clone(p.Query)
	maps.DeleteFunc(values, func(name string, v []string) bool {
		return name == "op" || name == "confirm" || len(v) == 1 && v[0] == ""
	})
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
	if o.Name != "backup" {
		values.Set("timeout", "25s") // less than the server's limit for writing the response
		result, err := p.server.Call(p.w, p.r, o, values)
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
