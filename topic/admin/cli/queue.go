package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

const queueAbout = `
Queue manages and consumes the work queues of a topic. These steps share the flags listed
below:

  {cli} queue list -topic NAME
      show each queue's depth, the age of its oldest job, and its totals
  {cli} queue receive -topic NAME -name NAME [-max N] [-wait D]
      lease jobs, and print them with their receipts as JSON lines
  {cli} queue ack -topic NAME -name NAME -receipts R,...
      mark leased jobs as done
  {cli} queue nack -topic NAME -name NAME -receipts R,... [-for D]
      return leased jobs to the queue for another attempt
  {cli} queue extend -topic NAME -name NAME -receipts R,... -for D
      extend the leases of jobs
  {cli} queue reject -topic NAME -name NAME -receipts R,...
      fail leased jobs without another attempt
`

// queueFlags returns the help of the actions' parameters, by name. Any action takes them all as
// flags, and the node validates them.
func queueFlags() map[string]string {
	all := map[string]string{}
	for _, name := range []string{"receiveJobs", "nackJobs"} {
		for _, p := range operation(name).Params {
			if !p.InPath {
				all[p.Name] = p.Help
			}
		}
	}
	return all
}

// nodeChecked are the generated commands that leave all values to the node, so that a malformed one
// has the exit code of a refusal, as in their first release.
var nodeChecked = []string{"queue create", "queue delete", "queue replay"}

// sharedQueueFlags are those that every action took in that release.
var sharedQueueFlags = []string{"from", "visibility", "dead-letter", "max-attempts", "max", "wait", "receipts", "for"}

// uncheckedParams is params for a command in nodeChecked. It also passes on the sharedQueueFlags
// in args that the operation lacks, for the node to refuse.
func (f *flags) uncheckedParams(o *server.Op, args []string) func() url.Values {
	values := url.Values{}
	for _, p := range o.Params {
		define := f.Func
		if p.Kind() == "boolean" {
			define = f.BoolFunc
		}
		define(p.Flag, p.Help, func(value string) error {
			if p.InPath {
				values.Del(p.Name)
			}
			values.Add(p.Name, value)
			return nil
		})
	}

	for _, arg := range args {
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if strings.HasPrefix(arg, "-") && slices.Contains(sharedQueueFlags, name) && f.Lookup(name) == nil {
			f.Func(name, "not for this action", func(value string) error { values.Add(name, value); return nil })
		}
	}
	return func() url.Values { return maps.Clone(values) }
}

func runQueue(ctx context.Context, args []string, io console) error {
	var action string
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		action = args[0]
		args = args[1:]
	}

	steps := generated("queue")
	if i := slices.Index(namesOf(steps), action); i >= 0 {
		return steps[i].run(ctx, args, io)
	}

	io.words.addSteps(append(namesOf(steps), "list", "receive", "ack", "nack", "extend", "reject")...)
	f := newFlags("queue", queueAbout+"\nThese steps have their own flags, which -h explains:\n\n"+synopsis("{cli} queue", steps), io)
	topic := f.String("topic", "", "`name` of the topic")
	name := f.String("name", "", "`name` of the queue")
	query := url.Values{}
	for flag, usage := range queueFlags() {
		f.Func(flag, usage, func(value string) error { query.Add(flag, value); return nil })
	}

	return f.ask(args, func() string {
		return cmp.Or(missing("the action", action == ""), missing("-topic", *topic == ""), missing("-name", *name == "" && action != "list"))
	}, func(c *client.Client) error {
		path := client.TopicPath(*topic, "/queues/"+url.PathEscape(*name))
		switch action {
		case "list":
			return f.listQueues(ctx, c, *topic, query)
		case "ack", "nack", "extend", "reject":
			if err := c.CallJSON(ctx, http.MethodPost, path+"/"+action, query, nil, nil); err != nil {
				return err
			}
			return f.show(struct{}{}, "")
		case "receive":
			var jobs []json.RawMessage
			err := c.CallJSON(ctx, http.MethodPost, path+"/receive", query, nil, &jobs)
			for _, job := range jobs {
				if _, err := fmt.Fprintf(io.out, "%s\n", job); err != nil {
					return fmt.Errorf("the jobs stay leased until their leases expire: %w", err)
				}
			}
			return err
		}
		return cmdline.Usagef("unknown action %q", action)
	})
}

func (f *flags) listQueues(ctx context.Context, c *client.Client, topic string, query url.Values) error {
	var all []api.QueueStatus
	if err := c.CallJSON(ctx, http.MethodGet, client.TopicPath(topic, "/queues"), query, nil, &all); err != nil {
		return err
	}
	if f.json() {
		return writeLine(f.io.out, all)
	}
	w := tabwriter.NewWriter(f.io.out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "QUEUE\tDEPTH\tLEASED\tDELAYED\tFAILED\tOLDEST\tACKED\tDEAD-LETTERED\tREMOVED")
	for _, q := range all {
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%s\t%d\t%d\t%d\n",
			q.Name, q.Depth, q.Leased, q.Delayed, q.Failed, q.OldestAge, q.Acked, q.DeadLettered, q.Removed)
		f.noteLetters(topic, q.Name, q.WaitingLetters)
	}
	return w.Flush()
}

// noteLetters prints how many dead letters of a queue wait, if any. A column would break the scripts
// that read the last one of a list.
func (f *flags) noteLetters(topic, queue string, waiting *api.Letters) {
	if waiting != nil && *waiting > 0 {
		fmt.Fprintf(f.io.err, "note: dead letters that wait for the queue %s of %s: %v\n", api.Printable(queue), api.Printable(topic), waiting)
	}
}
