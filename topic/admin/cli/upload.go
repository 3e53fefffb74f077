package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

// minPiece is the size, in bytes, below which the pieces of an upload are not halved for a proxy.
const minPiece = 16 << 10

// upload restores the backups in r in pieces. It is for a proxy that has refused them whole, with
// the error tooLarge.
func upload(ctx context.Context, c *client.Client, query url.Values, r io.Reader, tooLarge error) (api.RestoredBackup, error) {
	var u api.Upload
	err := repeatable(ctx, c, http.MethodPost, "/restore/uploads", query, nil, &u)
	if remote, ok := errors.AsType[*client.RemoteError](err); ok && remote.Outcome == stele.OutcomeRefused && remote.Code == "" {
		err = tooLarge // the node's release has no uploads
	}

	path := "/restore/uploads/" + url.PathEscape(u.ID)
	size := client.SafeBody
	var rest []byte // read and not received
	for err == nil && !u.Done {
		if len(rest) == 0 {
			if rest, err = io.ReadAll(io.LimitReader(r, client.SafeBody)); err != nil {
				break
			}
		}

		offset := u.Received
		end := len(rest) == 0
		err = repeatable(ctx, c, http.MethodPut, path, url.Values{
			"offset": {api.Itoa(offset)},
			"end":    {fmt.Sprint(end)},
		}, rest[:min(size, len(rest))], &u)
		rest = rest[min(max(u.Received-offset, 0), int64(len(rest))):]

		switch remote, _ := errors.AsType[*client.RemoteError](err); {
		case client.TooLarge(err) && size > minPiece:
			size = size / 2
			err = nil
		case end && remote != nil && isLost(remote):
			remote.Outcome = stele.OutcomeUnknown
			err = fmt.Errorf("all was sent, so the topics may have been restored: %w", err)
		}
	}

	return api.RestoredBackup{
		Topics:  append([]string{}, u.Topics...),
		Skipped: u.Skipped,
		LeftOut: u.LeftOut,
	}, err
}

// isLost reports whether a request has not reached the node with the upload, or its response was lost.
func isLost(err *client.RemoteError) bool {
	return err.Code == "upload_not_found" || err.Code == "stopping" || (err.Code == "" && err.Outcome != stele.OutcomeRefused)
}

// repeatable sends a request of an upload until a node has served it, whatever the outcome of an attempt.
func repeatable(ctx context.Context, c *client.Client, method, path string, query url.Values, body []byte, u *api.Upload) (final error) {
	each := c.Timeout / 3 // leaves time for another attempt, even at a single address
	err := c.AnyNode(ctx, each, func(ctx context.Context, addr string) error {
		ctx, cancel := context.WithTimeout(ctx, each)
		defer cancel()
		final = c.JSONFrom(ctx, addr, method, path, query, body, u)
		if remote, ok := errors.AsType[*client.RemoteError](final); ok && isLost(remote) {
			remote.Outcome = stele.OutcomeRetry
			return remote
		}
		return nil
	})
	if err != nil {
		return err
	}
	return final
}
