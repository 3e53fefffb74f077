package cli

import (
	"context"
	"net/http"
	"strconv"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

const resizeAbout = `
Resize adds partitions to a topic or changes its replica count. Adding partitions
changes the partition of most keys. Replicas are adjusted in the background.
`

func runResize(ctx context.Context, args []string, io console) error {
	f := newFlags("resize", resizeAbout, io)
	topic := f.String("topic", "", "`name` of the topic")
	var size api.ResizeRequest
	f.Func("partitions", "new total `number` of partitions", optionalCount(&size.Partitions))
	f.Func("replicas", "`number` of replicas; 0 means one per node, up to three, as the cluster grows", optionalCount(&size.Replicas))
	f.destructive()

	return f.ask(args, func() string {
		if *topic != "" && (size.Partitions == nil) == (size.Replicas == nil) {
			return "want either -partitions or -replicas"
		}
		return missing("-topic", *topic == "")
	}, func(c *client.Client) error {
		var t changedTopic
		if err := f.change(ctx, c, http.MethodPut, client.TopicPath(*topic, "/size"), nil, size, &t); err != nil {
			return err
		}
		return f.show(t, "resized %s: %s, %s\n", t.Name,
			api.Plural(t.Partitions, "partition", "partitions"), api.Plural(t.Replicas, "replica", "replicas"))
	})
}

// optionalCount parses a flag into *count, which stays nil if the flag is absent.
func optionalCount(count **uint32) func(string) error {
	return func(text string) error {
		n, err := strconv.ParseUint(text, 10, 32)
		*count = new(uint32(n))
		return err
	}
}
