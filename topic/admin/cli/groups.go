package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

func runGroup(ctx context.Context, args []string, io console) error {
	steps := append([]command{
		{"consume", "-group G -topic T [-n N]", "join a group, and print the records that it receives", runGroupConsume},
		{"transform", "-group G -topic T -to T,...", "join a group, and copy each record to other topics exactly once", runGroupTransform},
	}, generated("group")...)
	return runSteps(ctx, args, io, "group", steps)
}

// askGroup is ask for a command that needs -group. do receives the group's URL path.
func (f *flags) askGroup(args []string, wrong func() string, do func(c *client.Client, path string) error) error {
	name := f.String("group", "", "`name` of the consumer group")
	return f.ask(args, func() string { return cmp.Or(missing("-group", *name == ""), wrong()) }, func(c *client.Client) error {
		return do(c, "/groups/"+url.PathEscape(*name))
	})
}

const groupConsumeAbout = `
Consume joins a consumer group through a node, and prints the values that it receives until
you interrupt it or the node stops. The node commits records as soon as it has sent them, so
records in transit when the connection breaks are not delivered again.
`

func runGroupConsume(ctx context.Context, args []string, io console) error {
	f := newFlags("group consume", groupConsumeAbout, io)
	topic := f.String("topic", "", "`name` of the topic")
	n := f.Uint64("n", 0, "stop after this many records; 0 means no limit")
	return f.askGroup(args, func() string { return missing("-topic", *topic == "") }, func(c *client.Client, path string) error {
		query := url.Values{"topic": {*topic}}
		if *n > 0 {
			query.Set("n", fmt.Sprint(*n))
		}
		return f.joinGroup(ctx, c, path+"/records", query)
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
		return f.joinGroup(ctx, c, path+"/transform", url.Values{"topic": {*topic}, "to": {*to}})
	})
}

// joinGroup makes a request that lasts as long as a membership, and prints its records.
func (f *flags) joinGroup(ctx context.Context, c *client.Client, path string, query url.Values) error {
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
	return f.printGroupRecords(json.NewDecoder(response.Body))
}

func (f *flags) printGroupRecords(d *json.Decoder) error {
	for {
		var line struct {
			api.RecordLine
			Error         *string `json:"error"`
			Outcome, Code string
		}
		switch err := d.Decode(&line); {
		case err != nil:
			return fmt.Errorf("read the response: %w", noEOF(err))
		case line.Error != nil && *line.Error == "":
			return nil
		case line.Error != nil:
			return &client.RemoteError{
				Outcome:  client.ParseOutcome(line.Outcome),
				Text:     *line.Error,
				Answered: true,
				Code:     line.Code,
			}
		}
		if err := f.showRecord(f.io.records(f.json()), line.RecordLine); err != nil {
			return err
		}
	}
}
