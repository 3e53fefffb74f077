package cli

import (
	"cmp"
	"context"
	"net/http"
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

func runPut(ctx context.Context, args []string, io console) error {
	f := newFlags("put", "Put appends one record, or a tombstone, to the partition of its key.", io)
	topic := f.String("topic", "", "`name` of the topic")
	key := f.String("key", "", "the record's `key`")
	value := f.String("value", "", "the record's `value`")
	tombstone := f.Bool("delete", false, "write a tombstone, which marks the key as deleted, instead of a value")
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
		return f.show(at, "appended to %s/%d at offset %d\n", *topic, at.Partition, at.Offset)
	})
}
