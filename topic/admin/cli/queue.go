package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"text/tabwriter"

	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

const queueAbout = `
Queue manages and consumes the work queues of a topic. The first argument is one of:

  list      show each queue's depth, oldest age and totals
  create    [-from X] [-visibility D] [-dead-letter T] [-max-attempts N]
  receive   [-max N] [-wait D]: lease records and print them as JSON lines
  ack       -receipts R,...
  nack      -receipts R,... [-for D]
  extend    -receipts R,... -for D
  reject    -receipts R,...
  replay    [-from X]
  delete
`

// queueFlags are sent as parameters of the same name; the node validates them.
var queueFlags = map[string]string{
	"from":         "`position` to start at: start (default), end or an offset",
	"visibility":   "`duration` of a lease (default 30s)",
	"dead-letter":  "`topic` for rejected and exhausted records",
	"max-attempts": "`number` of deliveries before a record is dead-lettered (default 5)",
	"max":          "largest `number` of records to receive, up to 1000 (default 1)",
	"wait":         "`duration` to wait for records, within -timeout (default 1s)",
	"receipts":     "comma-separated `receipts` from receive",
	"for":          "`duration` of the delay or extension",
}

func runQueue(ctx context.Context, args []string, io console) error {
	var action string
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		action, args = args[0], args[1:]
	}
	f := newFlags("queue", queueAbout, io)
	topic, name := f.String("topic", "", "`name` of the topic"), f.String("name", "", "`name` of the queue")
	query := url.Values{}
	for flag, usage := range queueFlags {
		f.Func(flag, usage, func(value string) error { query.Add(flag, value); return nil })
	}
	return f.ask(args, func() string {
		return cmp.Or(missing("the action", action == ""), missing("-topic", *topic == ""), missing("-name", *name == "" && action != "list"))
	}, func(c *client.Client) error {
		path := client.TopicPath(*topic, "/queues/"+url.PathEscape(*name))
		switch action {
		case "list":
			return listQueues(ctx, c, *topic, query, io)
		case "create":
			return c.CallJSON(ctx, http.MethodPost, path, query, nil, nil)
		case "delete":
			return c.CallJSON(ctx, http.MethodDelete, path, query, nil, nil)
		case "ack", "nack", "extend", "reject", "replay":
			return c.CallJSON(ctx, http.MethodPost, path+"/"+action, query, nil, nil)
		case "receive":
			var messages []json.RawMessage
			err := c.CallJSON(ctx, http.MethodPost, path+"/receive", query, nil, &messages)
			for _, m := range messages {
				fmt.Fprintf(io.out, "%s\n", m)
			}
			return err
		}
		return cmdline.Usagef("unknown action %q", action)
	})
}

func listQueues(ctx context.Context, c *client.Client, topic string, query url.Values, io console) error {
	var all []api.QueueStatus
	if err := c.CallJSON(ctx, http.MethodGet, client.TopicPath(topic, "/queues"), query, nil, &all); err != nil {
		return err
	}
	w := tabwriter.NewWriter(io.out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "QUEUE\tDEPTH\tLEASED\tDELAYED\tFAILED\tOLDEST\tACKED\tDEAD-LETTERED\tREMOVED")
	for _, q := range all {
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%s\t%d\t%d\t%d\n", q.Name, q.Depth, q.Leased, q.Delayed, q.Failed, q.OldestAge, q.Acked, q.DeadLettered, q.Removed)
	}
	return w.Flush()
}
