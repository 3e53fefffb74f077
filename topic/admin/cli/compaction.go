package cli

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"unicode/utf8"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

func compactionFlags(f *flags) *api.Compaction {
	var c api.Compaction
	f.BoolVar(&c.Compact, "compact", false, "keep only the latest record of each key")
	f.StringVar(&c.TombstoneAge, "tombstone-age", "", "with -compact, keep tombstones for at least this `duration` (default 24h)")
	return &c
}

func runCompact(ctx context.Context, args []string, io console) error {
	f := newFlags("compact", "Compact removes superseded records now from a topic created with -compact.", io)
	return f.askTopic(args, func(c *client.Client, topic string) error {
		if err := c.CallJSON(ctx, http.MethodPost, client.TopicPath(topic, "/compact"), nil, nil, nil); err != nil {
			return err
		}
		fmt.Fprintf(io.out, "compacted %s\n", topic)
		return nil
	})
}

func runTrim(ctx context.Context, args []string, io console) error {
	f := newFlags("trim", "Trim permanently deletes the records of a partition below an offset.", io)
	topic := f.String("topic", "", "`name` of the topic")
	partition := f.Int64("partition", 0, "`number` of the partition")
	before := f.Int64("before", 0, "first `offset` to keep")
	return f.ask(args, func() string {
		return cmp.Or(missing("-topic", *topic == ""), missing("-partition", !f.given("partition")), missing("-before", !f.given("before")))
	}, func(c *client.Client) error {
		q := url.Values{"partition": {api.Itoa(*partition)}, "before": {api.Itoa(*before)}}
		if err := c.CallJSON(ctx, http.MethodDelete, client.TopicPath(*topic, "/records"), q, nil, nil); err != nil {
			return err
		}
		fmt.Fprintf(io.out, "deleted the records of %s/%d before offset %d\n", *topic, *partition, *before)
		return nil
	})
}

func runPut(ctx context.Context, args []string, io console) error {
	f := newFlags("put", "Put appends one record, or a tombstone, to the partition of its key.", io)
	topic := f.String("topic", "", "`name` of the topic")
	key := f.String("key", "", "the record's `key`")
	value := f.String("value", "", "the record's `value`")
	tombstone := f.Bool("delete", false, "write a tombstone instead of a value")
	next := f.Int64("if-next", 0, "append only if this is the partition's next `offset`")
	return f.ask(args, func() string {
		switch {
		case *tombstone == f.given("value"):
			return "want either -value or -delete"
		case !utf8.ValidString(*key) || !utf8.ValidString(*value):
			return "-key and -value must be UTF-8"
		}
		return cmp.Or(missing("-topic", *topic == ""), missing("-key", *key == ""))
	}, func(c *client.Client) error {
		request := api.PutRequest{Key: *key}
		if !*tombstone {
			request.Value = value
		}
		if f.given("if-next") {
			request.IfNext = next
		}
		var at api.PutAnswer
		if err := c.CallJSON(ctx, http.MethodPost, client.TopicPath(*topic, "/put"), nil, request, &at); err != nil {
			return err
		}
		fmt.Fprintf(io.out, "appended to %s/%d at offset %d\n", *topic, at.Partition, at.Offset)
		return nil
	})
}
