package cli

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/url"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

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
				_ = f.showRecord(&lines, r) // a buffer does not fail
			}
			if _, err := lines.WriteTo(io.out); err != nil {
				return err
			}

			// The cursor moves only past records that have been printed.
			*cursor = string(page.Cursor)
			more = page.More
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
