package cli

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

// give sends an order, and prints what became of it.
func (f *flags) give(ctx context.Context, c *client.Client, method, path string, q url.Values, body any) error {
	var a api.OrderAnswer
	if err := c.CallJSON(ctx, method, path, q, body, &a); err != nil {
		return err
	}
	return f.show(a, "%s\n", a.Done)
}

// giveDestructive is give for an order that deletes.
func (f *flags) giveDestructive(ctx context.Context, c *client.Client, path string) error {
	var a struct {
		api.OrderAnswer
		api.WithEffect
	}
	if err := f.change(ctx, c, http.MethodDelete, path, nil, nil, &a); err != nil {
		return err
	}
	return f.show(a, "%s\n", a.Done)
}

const canStopAbout = `
Can-stop says whether a node can stop now. If the metadata or a partition would be
left without a caught-up majority, it lists them and exits with status 5.
`

func runCanStop(ctx context.Context, args []string, io console) error {
	f := newFlags("can-stop", canStopAbout, io)
	name := f.String("name", "", "`name` of the node")
	return f.ask(args, func() string { return missing("-name", *name == "") }, func(c *client.Client) error {
		var a api.StopAnswer
		if err := c.CallJSON(ctx, http.MethodGet, "/members/"+url.PathEscape(*name)+"/stop", nil, nil, &a); err != nil {
			return err
		}
		if a.Safe {
			return f.show(a, "%s\n", a.Reason)
		}
		if err := f.show(a, "%s", strings.Join(append(a.Partitions, ""), "\n")); err != nil {
			return err
		}
		return cmdline.Exit(cmdline.ExitBlocked, a.Reason)
	})
}

const forgetAbout = `
Forget removes a leftover replica from the metadata's raft group. A leftover replica belongs
to no member, and exists only if something went wrong. "{cli} members" lists such replicas.
To remove a member, use "{cli} decommission" instead.
`

func runForget(ctx context.Context, args []string, io console) error {
	f := newFlags("forget", forgetAbout, io)
	replica := f.Uint64("replica", 0, "`number` of the replica, as shown by the members command")
	f.destructive()
	return f.ask(args, func() string { return missing("-replica", *replica == 0) }, func(c *client.Client) error {
		return f.giveDestructive(ctx, c, "/strays/"+strconv.FormatUint(*replica, 10))
	})
}

const transferAbout = `
Transfer makes a node the leader of a partition or of the metadata, and returns once that
node leads. The leadership of a partition later returns to its preferred leader, if that
node is healthy.
`

func runTransfer(ctx context.Context, args []string, io console) error {
	f := newFlags("transfer", transferAbout, io)
	to := f.String("to", "", "`name` of the node that becomes the leader")
	topic := f.String("topic", "", "the `topic` of the partition; omit it to transfer the leadership of the metadata")
	partition := f.Uint("partition", 0, "`number` of the partition")

	return f.ask(args, func() string {
		switch {
		case *to == "":
			return "-to is missing"
		case *topic == "" && f.given("partition"):
			return "-partition goes with -topic"
		}
		return ""
	}, func(c *client.Client) error {
		q := url.Values{"to": {*to}}
		if *topic == "" {
			return f.give(ctx, c, http.MethodPost, "/metadata/leader", q, nil)
		}
		q.Set("partition", strconv.FormatUint(uint64(*partition), 10))
		return f.give(ctx, c, http.MethodPost, "/topics/"+url.PathEscape(*topic)+"/leader", q, nil)
	})
}
