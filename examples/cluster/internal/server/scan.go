package server

import (
	"context"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/api"
)

// The size at which a page of a scan ends.
const (
	pageRecords = 10_000
	pageBytes   = 1 << 20
)

// lookup returns a handler that responds with the result of call.
func lookup[T any](call func(context.Context, *http.Request, *params) (T, error), known ...string) func(http.ResponseWriter, *http.Request) error {
	return func(w http.ResponseWriter, r *http.Request) error {
		p := newParams(r, known...)
		ctx, cancel := p.within(r)
		defer cancel()
		if p.err != nil {
			return p.err
		}
		result, err := call(ctx, r, p)
		if err == nil {
			writeJSON(w, http.StatusOK, result)
		}
		return err
	}
}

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
			line := api.RecordLine{Partition: record.Partition, Offset: int64(record.Offset), Timestamp: record.Timestamp.UnixMilli()}
			line.Key, line.Key64 = api.TextOrBytes(record.Key)
			line.Value, line.Value64 = api.TextOrBytes(record.Value)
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
