package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"text/tabwriter"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

const groupAbout = `
Group works with consumer groups:

  {cli} group consume -group G -topic T [-n N]
  {cli} group transform -group G -topic T -to T,...
  {cli} group list
  {cli} group describe -group G
  {cli} group reset -group G -topic T -to POSITION [-partition N]
  {cli} group delete -group G
`

func runGroup(ctx context.Context, args []string, io console) error {
	return runStep(ctx, args, newFlags("group", groupAbout, io), "consume, transform, list, describe, reset or delete", []command{
		{name: "consume", run: runGroupConsume}, {name: "list", run: runGroupList}, {name: "describe", run: runGroupDescribe},
		{name: "reset", run: runGroupReset}, {name: "delete", run: runGroupDelete}, {name: "transform", run: runGroupTransform},
	})
}

// askGroup is ask for a command that needs -group. do receives the group's URL path.
func (f *flags) askGroup(args []string, wrong func() string, do func(c *client.Client, path string) error) error {
	name := f.String("group", "", "`name` of the consumer group")
	return f.ask(args, func() string { return cmp.Or(missing("-group", *name == ""), wrong()) }, func(c *client.Client) error {
		return do(c, "/groups/"+url.PathEscape(*name))
	})
}

func runGroupList(ctx context.Context, args []string, io console) error {
	return newFlags("group list", "List prints the names of all consumer groups.", io).ask(args, nothing, func(c *client.Client) error {
		var names []string
		err := c.CallJSON(ctx, http.MethodGet, "/groups", nil, nil, &names)
		for _, name := range names {
			fmt.Fprintln(io.out, name)
		}
		return err
	})
}

func runGroupDescribe(ctx context.Context, args []string, io console) error {
	f := newFlags("group describe", "Describe prints a group's owners, offsets and lag.", io)
	return f.askGroup(args, nothing, func(c *client.Client, path string) error {
		var g api.Group
		if err := c.CallJSON(ctx, http.MethodGet, path, nil, nil, &g); err != nil {
			return err
		}
		fmt.Fprintf(io.out, "%s: %s, lag %d\n", g.Name, api.Plural(len(g.Members), "member", "members"), g.Lag)
		owners := map[uint64]string{0: "-"}
		for _, m := range g.Members {
			owners[m.ID] = fmt.Sprintf("%s/%d", m.Name, m.ID)
		}
		w := tabwriter.NewWriter(io.out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, "PARTITION\tOFFSET\tEND\tLAG\tOWNER")
		for _, p := range g.Partitions {
			var offset, end, lag any = p.Offset, p.End, p.Lag
			if p.Offset == stele.NoOffset {
				offset = "start"
			}
			if p.End == stele.NoOffset {
				end, lag = "unavailable", "?"
			}
			fmt.Fprintf(w, "%s/%d\t%v\t%v\t%v\t%s\n", p.Topic, p.Partition, offset, end, lag, owners[p.Member])
		}
		return w.Flush()
	})
}

func runGroupReset(ctx context.Context, args []string, io console) error {
	f := newFlags("group reset", "Reset sets the offsets of a group that has no members.", io)
	topic := f.String("topic", "", "`name` of the topic")
	to := f.String("to", "", "`position`: start, end, an offset or an RFC 3339 time")
	partition := f.Uint("partition", 0, "`number` of the partition (default all)")
	wrong := func() string { return cmp.Or(missing("-topic", *topic == ""), missing("-to", *to == "")) }
	return f.askGroup(args, wrong, func(c *client.Client, path string) error {
		query := url.Values{"topic": {*topic}, "to": {*to}}
		if f.given("partition") {
			query.Set("partition", fmt.Sprint(*partition))
		}
		return c.CallJSON(ctx, http.MethodPost, path+"/reset", query, nil, nil)
	})
}

func runGroupDelete(ctx context.Context, args []string, io console) error {
	f := newFlags("group delete", "Delete removes a group that has no members, and its offsets.", io)
	return f.askGroup(args, nothing, func(c *client.Client, path string) error {
		return c.CallJSON(ctx, http.MethodDelete, path, nil, nil, nil)
	})
}

const groupConsumeAbout = `
Consume has a node join a group, and prints the values that it receives until it
is interrupted or the node stops. The node commits records once it has sent them,
so those in transit when the connection breaks are not delivered again.
`

func runGroupConsume(ctx context.Context, args []string, io console) error {
	f := newFlags("group consume", groupConsumeAbout, io)
	topic := f.String("topic", "", "`name` of the topic")
	n := f.Uint64("n", 0, "stop after this many records; 0: never")
	return f.askGroup(args, func() string { return missing("-topic", *topic == "") }, func(c *client.Client, path string) error {
		query := url.Values{"topic": {*topic}}
		if *n > 0 {
			query.Set("n", fmt.Sprint(*n))
		}
		return joinGroup(ctx, c, path+"/records", query, io)
	})
}

const groupTransformAbout = `
Transform has a node join a group and copy each record to other topics, exactly
once, until it is interrupted or the node stops. Run it on several nodes to share
the work.
`

func runGroupTransform(ctx context.Context, args []string, io console) error {
	f := newFlags("group transform", groupTransformAbout, io)
	topic := f.String("topic", "", "`name` of the input topic")
	to := f.String("to", "", "`names` of the output topics, separated by commas")
	wrong := func() string { return cmp.Or(missing("-topic", *topic == ""), missing("-to", *to == "")) }
	return f.askGroup(args, wrong, func(c *client.Client, path string) error {
		return joinGroup(ctx, c, path+"/transform", url.Values{"topic": {*topic}, "to": {*to}}, io)
	})
}

// joinGroup makes a request that lasts as long as a membership, and prints its records.
func joinGroup(ctx context.Context, c *client.Client, path string, query url.Values, io console) error {
	stream, cancel := context.WithCancel(ctx)
	defer cancel()
	var response *http.Response
	err := c.AnyNode(ctx, 0, func(joining context.Context, addr string) (err error) {
		defer context.AfterFunc(joining, cancel)() // -timeout bounds only the join
		response, err = c.Do(stream, addr, http.MethodPost, path, query, nil)
		return err
	})
	if err != nil {
		return err
	}
	defer response.Body.Close()
	return printGroupRecords(json.NewDecoder(response.Body), io)
}

func printGroupRecords(d *json.Decoder, io console) error {
	for {
		var line struct {
			api.RecordLine
			Error *string `json:"error"`
		}
		switch err := d.Decode(&line); {
		case err != nil:
			return fmt.Errorf("read the response: %w", noEOF(err))
		case line.Error != nil && *line.Error == "":
			return nil
		case line.Error != nil:
			return errors.New(*line.Error)
		}
		if _, err := fmt.Fprintln(io.out, recordValue(line.RecordLine)); err != nil {
			return err
		}
	}
}
