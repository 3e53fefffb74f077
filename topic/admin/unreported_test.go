package admin_test

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/admin"
)

func TestAClientsEarlierLossDoesNotFailClose(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("t", stele.TopicConfig{})
		handler, err := admin.New(f.Node(0), admin.Config{Token: token})
		require.NoError(f, err)
		write := func() {
			r := httptest.NewRequestWithContext(f.Ctx, "POST", "http://localhost/topics/t/records?acks=none", strings.NewReader("a"))
			r.Header.Set("Authorization", "Bearer "+token)
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, r)
			require.Equal(f, 200, w.Code, w.Body)
		}

		write()
		f.Kill(1)
		f.Kill(2)
		f.Until("a record is lost", func() bool {
			write()
			return f.Node(0).Internals().Topics.Stats().Lost > 0
		})

		f.Restart(1)
		f.Restart(2)
		f.WaitReady()
		require.NoError(f, handler.Close(context.Background()))
	})
}
