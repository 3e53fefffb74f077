package client

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"
)

// Download is Do for a GET whose response may take any time, as long as it makes progress. Timeout bounds the
// wait for the response, and then each read of its body.
func (c *Client) Download(ctx context.Context, addr, path string, query url.Values) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	timeout := c.Timeout
	stalled := time.AfterFunc(timeout, func() { cancel(fmt.Errorf("nothing arrived for %v", timeout)) })
	defer stalled.Stop()

	response, err := c.Do(ctx, addr, http.MethodGet, path, query, nil)
	if err != nil {
		cancel(nil)
		return nil, err
	}

	response.Body = &timedBody{
		body:    response.Body,
		timeout: timeout,
		stalled: stalled,
		cancel:  cancel,
	}
	return response, nil
}

// A timedBody runs its timer only during a read, so that a slow consumer of the output causes no timeout.
type timedBody struct {
	body    io.ReadCloser
	timeout time.Duration
	stalled *time.Timer // cancels the request
	cancel  context.CancelCauseFunc
}

func (b *timedBody) Read(p []byte) (int, error) {
	b.stalled.Reset(b.timeout)
	defer b.stalled.Stop()
	return b.body.Read(p)
}

func (b *timedBody) Close() error {
	defer b.cancel(nil)
	return b.body.Close()
}
