package cli

import (
	"context"
	"errors"
	"fmt"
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
	f.Func("record", "a record, as `TOPIC[:KEY]=VALUE`, or as "+recordAsJSON+", where a null value is a tombstone; may be repeated",
		func(text string) error {
			record, err := parseTextRecord(text)
			request.Records = append(request.Records, record)
			return err
		})
	return f.ask(args, func() string { return missing("-record", len(request.Records) == 0) }, func(c *client.Client) error {
		return f.give(ctx, c, http.MethodPost, path, nil, request)
	})
}

const recordAsJSON = `{"topic":"T","key":"K","value":"V"}`

// parseTextRecord parses the value of -record.
func parseTextRecord(text string) (record api.TextRecord, _ error) {
	if strings.HasPrefix(text, "{") { // no topic's name does
		if err := api.Decode([]byte(text), &record); err != nil {
			return record, fmt.Errorf("%w: want %s", err, recordAsJSON)
		}
		if record.Topic == "" {
			return record, errors.New("the topic is missing: want " + recordAsJSON)
		}
		return record, nil
	}

	address, value, ok := strings.Cut(text, "=")
	if !ok || !utf8.ValidString(text) {
		return record, errors.New("want TOPIC[:KEY]=VALUE in UTF-8")
	}

	// A key in base64 can end with equals signs, and a value can begin with one.
	topic, key, _ := strings.Cut(address, ":")
	if key != "" && strings.HasPrefix(value, "=") {
		return record, errors.New("several = follow the key, so its end is not clear: give the record as " + recordAsJSON)
	}
	return api.TextRecord{Topic: topic, Key: key, Value: api.TextValue{Text: value}}, nil
}
