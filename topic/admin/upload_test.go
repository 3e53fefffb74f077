package admin_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

func TestUpload(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		h.Write("t", 0, feature.Words("a b c")...)
		_, file := h.do("POST /backup", bearer)
		half := len(file) / 2
		begin := func() string {
			return "PUT /restore/uploads/" + get[api.Upload](h, "POST /restore/uploads?rename=t=u").ID
		}

		abandoned := begin()
		get[api.Upload](h, abandoned+" "+file[:half])
		h.Allow(time.Hour)
		time.Sleep(16 * time.Minute)
		_, body := h.do(fmt.Sprintf("%s?offset=%d %s", abandoned, half, file[half:]), bearer)
		require.Contains(h, body, "no piece of the upload came")
		require.Len(h, get[[]api.TopicAnswer](h, "GET /topics"), 1)

		put := begin()
		for range 2 {
			require.EqualValues(h, half, get[api.Upload](h, put+" "+file[:half]).Received)
		}
		for _, wrong := range []string{"?offset=999999 x", "?end=true", fmt.Sprint("?offset=", half), fmt.Sprintf("?offset=%d&end=true x", half)} {
			status, body := h.do(put+wrong, bearer)
			require.Equal(h, 400, status, "%s: %s", wrong, body)
		}
		get[api.Upload](h, fmt.Sprintf("%s?offset=%d %s", put, half, file[half:]))
		for range 2 {
			require.Equal(h, []string{"u"}, get[api.Upload](h, fmt.Sprintf("%s?offset=%d&end=true", put, len(file))).Topics)
		}
		require.Equal(h, h.Text("t"), h.Text("u"))

		for range 8 { // they end when the handler is closed
			begin()
		}
		status, body := h.do("POST /restore/uploads", bearer)
		require.Equal(h, 503, status, body)
	})
}

// A connRecorder passes read deadlines on to a connection, as a server does.
type connRecorder struct {
	*httptest.ResponseRecorder
	conn net.Conn
}

func (r connRecorder) SetReadDeadline(t time.Time) error { return r.conn.SetReadDeadline(t) }

func TestARestoreWaitsForItsSenderUnlessItIsCanceled(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		_, file := h.do("POST /backup", bearer)

		restore := func(ctx context.Context) (status int, took time.Duration) {
			body, sender := net.Pipe()
			defer body.Close()
			defer time.AfterFunc(45*time.Second, func() {
				_, _ = io.WriteString(sender, file)
				sender.Close()
			}).Stop()

			w := connRecorder{httptest.NewRecorder(), body}
			r := httptest.NewRequestWithContext(ctx, "POST", "http://localhost/ops/stele/restore?rename=t=u", body)
			r.Header.Set("Authorization", "Bearer "+token)
			began := time.Now()
			h.mux.ServeHTTP(w, r)
			return w.Code, time.Since(began)
		}

		status, took := restore(h.Within(time.Second))
		require.NotEqual(h, 200, status)
		require.Equal(h, time.Second, took)

		status, _ = restore(h.Ctx)
		require.Equal(h, 200, status)
	})
}

func TestOpenAPIIntegersHave64Bits(t *testing.T) {
	integers := 0
	var visit func(v any)
	visit = func(v any) {
		switch v := v.(type) {
		case []any:
			for _, item := range v {
				visit(item)
			}
		case map[string]any:
			if v["type"] == "integer" {
				integers++
				require.Equal(t, "int64", v["format"], v)
			}
			for _, field := range v {
				visit(field)
			}
		}
	}
	var description any
	require.NoError(t, json.Unmarshal(server.OpenAPI(), &description))
	visit(description)
	require.Greater(t, integers, 100)
}
