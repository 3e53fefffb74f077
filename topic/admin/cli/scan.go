package cli

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

func runScan(ctx context.Context, args []string, io console) error {
	f := newFlags("scan",
		"Scan prints a topic's values up to the topic's end. "+
			"It then prints a cursor on standard error, which you can pass to -cursor to continue later.", io)
	cursor := f.String("cursor", "", "continue from the `cursor` of an earlier scan")

	return f.askTopic(args, func(c *client.Client, topic string) error {
		defer func() {
			if *cursor != "" {
				fmt.Fprintln(io.err, *cursor)
			}
		}()

		for more := true; more; {
			began := time.Now()
			var page api.ScanPage
			if err := c.CallJSON(ctx, http.MethodGet, client.TopicPath(topic, "/scan"), url.Values{"cursor": {*cursor}}, nil, &page); err != nil {
				return err
			}

			took := time.Since(began)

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

			// New records in the other partitions would hide for ever that one makes no progress.
			if page.Interrupted {
				if err := awaitPartitions(ctx, c, topic, max(c.Timeout-took, c.Timeout/4)); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// awaitPartitions returns an error unless all partitions of a topic are available within a timeout.
func awaitPartitions(ctx context.Context, c *client.Client, topic string, timeout time.Duration) error {
	c = c.Fork()
	c.Timeout = timeout
	if err := c.CallJSON(ctx, http.MethodGet, client.TopicPath(topic, "/offsets"), nil, nil, nil); err != nil {
		return fmt.Errorf("the scan is incomplete: %w", err)
	}
	return nil
}

func recordValue(r api.RecordLine) string {
	if r.Value != nil {
		return *r.Value
	}
	return string(r.Value64)
}
