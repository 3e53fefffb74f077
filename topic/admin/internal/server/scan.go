package server

import (
	"context"
	"io"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// The size at which a page ends.
const (
	pageRecords = 10_000
	pageBytes   = 1 << 20
)

func (s *Server) offsets(ctx context.Context, in topicRef) (out []api.OffsetRange, err error) {
	ranges, err := s.node.Offsets(ctx, in.Topic)
	for _, o := range ranges {
		out = append(out, api.OffsetRange(o))
	}
	return out, err
}

func printOffsets(w io.Writer, _ topicRef, ranges []api.OffsetRange) {
	partition := -1
	table(w, "PARTITION START END", ranges, func(r api.OffsetRange) []any { partition++; return []any{partition, r.Start, r.End} })
}

type scanIn struct {
	topicRef
	Cursor string `param:"cursor" help:"continue from the <cursor> of an earlier page"`
}

func (s *Server) scan(ctx context.Context, in scanIn) (api.ScanPage, error) {
	page := api.ScanPage{Records: []api.RecordLine{}}
	size := 0
	reader, err := s.node.NewTopicReader(ctx, stele.TopicReaderConfig{
		Topics:    []string{in.Topic},
		Cursor:    stele.Cursor(in.Cursor),
		StopAtEnd: true,
	})
	if err != nil {
		return page, err
	}
	defer reader.Close()

	for record, err := range reader.Records(ctx) {
		if err == nil {
			line := api.LineOf(record.Partition, record.Offset, &record.Record)
			page.Records = append(page.Records, line)
			size += record.Size()
		} else if len(page.Records) == 0 {
			return page, err
		}

		// After an error, the records so far are still a page, and the next request continues from there.
		page.Interrupted = err != nil
		if page.More = err != nil || len(page.Records) == pageRecords || size >= pageBytes; page.More {
			break
		}
	}

	page.Cursor = reader.Cursor()
	return page, nil
}
