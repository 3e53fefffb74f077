package cli

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"text/tabwriter"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

const attachAbout = `
Attach copies each new record of a topic to a child topic, optionally after a delay.
Both topics must exist and have the same number of partitions.
`

func runAttach(ctx context.Context, args []string, io console) error {
	f := newFlags("attach", attachAbout, io)
	delay := f.Duration("delay", 0, "`duration` that each record waits")
	return f.askAttachment(args, func(c *client.Client, path string) error {
		return c.CallJSON(ctx, http.MethodPut, path, url.Values{"delay": {delay.String()}}, nil, nil)
	})
}

func runDetach(ctx context.Context, args []string, io console) error {
	f := newFlags("detach", "Detach stops copying to a child topic. Waiting records are not copied.", io)
	return f.askAttachment(args, func(c *client.Client, path string) error {
		return c.CallJSON(ctx, http.MethodDelete, path, nil, nil, nil)
	})
}

// askAttachment is ask for a command that needs -topic and -child. do receives the
// attachment's URL path.
func (f *flags) askAttachment(args []string, do func(c *client.Client, path string) error) error {
	topic, child := f.String("topic", "", "`name` of the parent topic"), f.String("child", "", "`name` of the child topic")
	wrong := func() string { return cmp.Or(missing("-topic", *topic == ""), missing("-child", *child == "")) }
	return f.ask(args, wrong, func(c *client.Client) error {
		return do(c, client.TopicPath(*topic, "/attachments/"+url.PathEscape(*child)))
	})
}

func runAttachments(ctx context.Context, args []string, io console) error {
	f := newFlags("attachments", "Attachments lists a topic's parent or children, with their lag.", io)
	return f.askTopic(args, func(c *client.Client, topic string) error {
		var all []api.Attachment
		if err := c.CallJSON(ctx, http.MethodGet, client.TopicPath(topic, "/attachments"), nil, nil, &all); err != nil {
			return err
		}
		w := tabwriter.NewWriter(io.out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, "PARENT\tCHILD\tDELAY\tLAG\tLOST")
		for _, a := range all {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\n", a.Parent, a.Child, a.Delay, a.Lag, a.Lost)
		}
		return w.Flush()
	})
}
