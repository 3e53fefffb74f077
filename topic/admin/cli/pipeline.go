package cli

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"unicode/utf8"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

func runTransact(ctx context.Context, args []string, io console) error {
	f := newFlags("transact", "Transact writes records to several topics atomically.", io)
	return postRecords(ctx, f, args, "/transactions")
}

func runAccept(ctx context.Context, args []string, io console) error {
	f := newFlags("accept", "Accept stores records for one topic on one node, which delivers them later. It needs no quorum.", io)
	return postRecords(ctx, f, args, "/ingress")
}

func postRecords(ctx context.Context, f *flags, args []string, path string) error {
	var request api.WriteRequest
	f.BoolVar(&request.Wait, "wait", false, "wait until the records are readable")
	f.Func("record", "a record, as `TOPIC[:KEY]=VALUE`; may be repeated", func(s string) error {
		address, value, ok := strings.Cut(s, "=")
		if !ok || !utf8.ValidString(s) {
			return errors.New("want TOPIC[:KEY]=VALUE in UTF-8")
		}
		topic, key, _ := strings.Cut(address, ":")
		request.Records = append(request.Records, api.TextRecord{Topic: topic, Key: key, Value: value})
		return nil
	})
	return f.ask(args, func() string { return missing("-record", len(request.Records) == 0) }, func(c *client.Client) error {
		return f.give(ctx, c, http.MethodPost, path, nil, request)
	})
}
