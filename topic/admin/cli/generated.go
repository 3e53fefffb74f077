package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

// generated returns the commands that operations declare: the steps of parent, or, if that is
// empty, those that have none.
func generated(parent string) (all []command) {
	for _, o := range server.Operations() {
		words := strings.Fields(o.Command)
		if len(words) == 0 || strings.Join(words[:len(words)-1], " ") != parent {
			continue
		}

		var required []string
		for _, p := range o.Params {
			_, value, _ := strings.Cut(p.Help, "`")
			if p.Required {
				value, _, _ = strings.Cut(value, "`")
				required = append(required, "-"+p.Flag+" "+strings.ToUpper(value))
			}
		}

		run := func(ctx context.Context, args []string, io console) error { return runOp(ctx, o, args, io) }
		all = append(all, command{words[len(words)-1], strings.Join(required, " "), o.Summary, run})
	}
	return all
}

// family returns a command whose steps are all generated.
func family(name, about string) command {
	steps := generated(name)
	return command{name, "", about, func(ctx context.Context, args []string, io console) error {
		return runSteps(ctx, args, io, name, steps)
	}}
}

// runSteps is runStep with a help text that lists the steps.
func runSteps(ctx context.Context, args []string, io console, name string, steps []command) error {
	names := namesOf(steps)
	last := len(names) - 1
	about := "Usage:\n\n" + synopsis(io.name+" "+name, steps) + "\n`{cli} " + name + " STEP -h` explains the flags of a step."
	return runStep(ctx, args, newFlags(name, about, io), strings.Join(names[:last], ", ")+" or "+names[last], steps)
}

func namesOf(commands []command) (names []string) {
	for _, c := range commands {
		names = append(names, c.name)
	}
	return names
}

// operation returns the declaration with a name.
func operation(name string) *server.Op {
	all := server.Operations()
	return all[slices.IndexFunc(all, func(o *server.Op) bool { return o.Name == name })]
}

// params defines a flag for each parameter of an operation. The node checks their ranges. After
// parsing, the returned function gives the values of those that were set.
func (f *flags) params(o *server.Op) func() url.Values {
	for _, p := range o.Params {
		switch kind := p.Kind(); {
		case kind == "boolean":
			f.Bool(p.Flag, false, p.Help)
		case kind == "integer" && reflect.Zero(p.Type).CanInt():
			f.Int64(p.Flag, 0, p.Help)
		case kind == "integer":
			f.Uint64(p.Flag, 0, p.Help)
		case p.Type == reflect.TypeFor[time.Duration]():
			f.Duration(p.Flag, 0, p.Help)
		case p.Type == reflect.TypeFor[server.Bytes]():
			cmdline.BytesVar(f.FlagSet, new(int64), p.Flag, p.Help)
		default:
			f.String(p.Flag, "", p.Help)
		}
	}

	return func() url.Values {
		values := url.Values{}
		for _, p := range o.Params {
			if f.given(p.Flag) {
				values.Set(p.Name, f.Lookup(p.Flag).Value.String())
			}
		}
		return values
	}
}

// runOp runs the command that an operation declares: it defines a flag for each parameter, calls a
// node and prints the response.
func runOp(ctx context.Context, o *server.Op, args []string, io console) error {
	f := newFlags(o.Command, strings.ToUpper(o.Summary[:1])+o.Summary[1:]+".\n"+strings.ReplaceAll(o.About, "\n", " "), io)
	var given func() url.Values
	if slices.Contains(nodeChecked, o.Command) {
		given = f.uncheckedParams(o, args)
	} else {
		given = f.params(o)
	}
	if o.HasEffect() {
		f.destructive()
	}

	return f.ask(args, func() string {
		for _, p := range o.Params {
			if p.Required && given().Get(p.Name) == "" {
				return missing("-"+p.Flag, true)
			}
		}
		if o.Command == "queue cancel" && !f.given("tenant") && !f.given("quoted-tenant") {
			return missing("-tenant, or -partition with -offset,", !f.given("partition") || !f.given("offset"))
		}
		return ""
	}, func(c *client.Client) error {
		path := o.Path()
		query := given()
		for _, p := range o.Params {
			if p.InPath {
				path = strings.Replace(path, "{"+p.Name+"}", url.PathEscape(query.Get(p.Name)), 1)
				query.Del(p.Name)
			}
		}

		response := json.RawMessage("{}")
		var err error
		if o.HasEffect() {
			err = f.change(ctx, c, o.Method(), path, query, nil, &response)
		} else {
			err = c.CallJSON(ctx, o.Method(), path, query, nil, &response)
		}
		if err != nil {
			return err
		}

		var result any
		if o.Result != nil {
			v := reflect.New(o.Result)
			if err := json.Unmarshal(response, v.Interface()); err != nil {
				return f.unreadable(o.Method(), response, err)
			}
			result = v.Elem().Interface()
		}

		// The node has validated the parameters. They are parsed here only for Print.
		in, _, err := o.Parse(given())
		if err != nil {
			return f.unreadable(o.Method(), response, err)
		}

		var with api.WithNote
		if json.Unmarshal(response, &with) == nil && with.Note != "" { // a list has no fields
			fmt.Fprintln(io.err, "note:", quote.Terminal(with.Note))
		}
		if list, ok := result.(api.QueueList); ok && !f.json() {
			for _, q := range list.Queues {
				f.noteLetters(q.Topic, q.Name, q.WaitingLetters)
			}
		}

		var text bytes.Buffer
		o.Print(&text, in, result)
		if o.Command == "recurring run" || o.Command == "queue explain" {
			// Its text suggests a command, which must reach the same cluster. The text of other
			// commands can hold records, which must stay as they are.
			return f.show(response, "%s", io.named(text.String()))
		}
		if o.Command == "kv get" && !f.json() {
			_, err := text.WriteTo(io.rawOut)
			return err
		}
		return f.show(response, "%s", &text)
	})
}
