package cli

import (
	"cmp"
	"context"
	"fmt"
	"net/url"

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
you interrupt it or the node stops. It commits a batch of up to 1,000 records once it has
written all of them, so after an interruption the group gets the last batch again. To take
exactly N records, use -n: a program such as head discards what it has not read from its pipe.
`

func runGroupConsume(ctx context.Context, args []string, io console) error {
	f := newFlags("group consume", groupConsumeAbout, io)
	topic := f.String("topic", "", "`name` of the topic")
	n := f.Uint64("n", 0, "stop after this many records; 0 means no limit")
	return f.askGroup(args, func() string { return missing("-topic", *topic == "") }, func(c *client.Client, path string) error {
		query := url.Values{"topic": {*topic}, "confirm": {"true"}}
		if *n > 0 {
			query.Set("n", fmt.Sprint(*n))
		}
		return f.joinGroup(ctx, c, path, "/records", query)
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
		return f.joinGroup(ctx, c, path, "/transform", url.Values{"topic": {*topic}, "to": {*to}})
	})
}
