package server

import (
	"context"
	"io"
	"net/http"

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
	lines := []api.RecordLine{}
	page, err := s.readPage(ctx, in, func(r api.RawRecord) { lines = append(lines, r.Line()) })
	page.Records = lines
	return page, err
}

// scanPacked sends the records of a page while it reads them, and then a line with the rest of the page.
func (s *Server) scanPacked(ctx context.Context, w http.ResponseWriter, r *http.Request, in scanIn) error {
	out := s.newRecordWriter(w, r)
	page, err := s.readPage(ctx, in, out.raw)
	if err != nil {
		return err
	}

	out.line(page)
	return sent(out.send())
}

// readPage calls each for the records of a page, and returns the page without them. It fails only before the first record.
func (s *Server) readPage(ctx context.Context, in scanIn, each func(api.RawRecord)) (page api.ScanPage, err error) {
	reader, err := s.node.NewTopicReader(ctx, stele.TopicReaderConfig{
		Topics:    []string{in.Topic},
		Cursor:    stele.Cursor(in.Cursor),
		StopAtEnd: true,
	})
	if err != nil {
		return page, err
	}
	defer reader.Close()

	var records, size int
	for record, err := range reader.Records(ctx) {
		if err == nil {
			each(api.RawOf(record.Partition, record.Offset, &record.Record))
			records++
			size += record.Size()
		} else if records == 0 {
			return page, err
		}

		// After an error, the records so far are still a page, and the next request continues from there.
		page.Interrupted = err != nil
		if page.More = err != nil || records == pageRecords || size >= pageBytes; page.More {
			break
		}
	}

	page.Cursor = reader.Cursor()
	return page, nil
}
