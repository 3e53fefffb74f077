package cli

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"text/tabwriter"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

func runOffsets(ctx context.Context, args []string, io console) error {
	f := newFlags("offsets", "Offsets prints the start and end offset of each partition.", io)
	return f.askTopic(args, func(c *client.Client, topic string) error {
		var ranges []api.OffsetRange
		if err := c.CallJSON(ctx, http.MethodGet, client.TopicPath(topic, "/offsets"), nil, nil, &ranges); err != nil {
			return err
		}
		w := tabwriter.NewWriter(io.out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, "PARTITION\tSTART\tEND")
		for i, r := range ranges {
			fmt.Fprintf(w, "%d\t%d\t%d\n", i, r.Start, r.End)
		}
		return w.Flush()
	})
}

func runScan(ctx context.Context, args []string, io console) error {
	f := newFlags("scan", "Scan prints a topic's values until it has caught up, then a cursor on standard error.", io)
	cursor := f.String("cursor", "", "continue from the `cursor` of an earlier scan")
	return f.askTopic(args, func(c *client.Client, topic string) error {
		defer func() {
			if *cursor != "" {
				fmt.Fprintln(io.err, *cursor)
			}
		}()
		for more := true; more; {
			var page api.ScanPage
			if err := c.CallJSON(ctx, http.MethodGet, client.TopicPath(topic, "/scan"), url.Values{"cursor": {*cursor}}, nil, &page); err != nil {
				return err
			}
			var lines bytes.Buffer
			for _, r := range page.Records {
				fmt.Fprintln(&lines, recordValue(r))
			}
			if _, err := lines.WriteTo(io.out); err != nil {
				return err
			}
			*cursor, more = string(page.Cursor), page.More
		}
		return nil
	})
}

func recordValue(r api.RecordLine) string {
	if r.Value != nil {
		return *r.Value
	}
	return string(r.Value64)
}
