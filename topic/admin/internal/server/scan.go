package server

import (
	"context"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// The size at which a page of a scan ends.
const (
	pageRecords = 10_000
	pageBytes   = 1 << 20
)

func (s *Server) offsets(ctx context.Context, r *http.Request, _ *params) (out []api.OffsetRange, err error) {
	ranges, err := s.node.Offsets(ctx, r.PathValue("topic"))
	for _, o := range ranges {
		out = append(out, api.OffsetRange(o))
	}
	return out, err
}

func (s *Server) scan(ctx context.Context, r *http.Request, p *params) (api.ScanPage, error) {
	page, size := api.ScanPage{Records: []api.RecordLine{}}, 0
	reader, err := s.node.NewTopicReader(ctx, stele.TopicReaderConfig{
		Topics: []string{r.PathValue("topic")}, Cursor: stele.Cursor(p.values.Get("cursor")), StopAtEnd: true,
	})
	if err != nil {
		return page, err
	}
	defer reader.Close()
	for record, err := range reader.Records(ctx) {
		if err == nil {
			line := api.LineOf(record.Partition, record.Offset, &record.Record)
			page.Records, size = append(page.Records, line), size+record.Size()
		} else if len(page.Records) == 0 {
			return page, err
		}
		if page.More = err != nil || len(page.Records) == pageRecords || size >= pageBytes; page.More {
			break
		}
	}
	page.Cursor = reader.Cursor()
	return page, nil
}
