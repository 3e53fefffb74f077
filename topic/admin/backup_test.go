package admin_test

import (
	"context"
	"net/http/httptest"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

// A hookedRecorder calls a function before each write.
type hookedRecorder struct {
	*httptest.ResponseRecorder
	before func()
}

func (r hookedRecorder) Write(b []byte) (int, error) {
	r.before()
	return r.ResponseRecorder.Write(b)
}

// After a deletion, a backup goes on to topics that did not exist when its request was authorized.
func TestABackupIncludesOnlyNewTopicsThatItsUserMayView(t *testing.T) {
	for _, name := range []string{"public", "private"} {
		virtual.Test(t, func(t *testing.T) {
			h := authorizing(t, func(_ context.Context, a auth.Access) bool { return a.Topic != "private" })
			h.Create("old", stele.TopicConfig{})
			h.Write("old", 0, feature.Words("a")...)

			w := hookedRecorder{httptest.NewRecorder(), sync.OnceFunc(func() {
				h.Create(name, stele.TopicConfig{})
				h.Write(name, 0, feature.Words("the-new-record")...)
				require.NoError(t, h.Node(0).DeleteTopic(h.Ctx, "old"))
			})}
			r := httptest.NewRequestWithContext(h.Ctx, "POST", "http://localhost/ops/stele/backup", nil)
			r.Header.Set("Authorization", "Bearer "+token)
			h.mux.ServeHTTP(w, r)

			if name == "public" {
				require.Empty(t, w.Header().Get(api.BackupError))
				require.Contains(t, w.Body.String(), "the-new-record")
			} else {
				require.Contains(t, w.Header().Get(api.BackupError), `include the new topic "private"`)
				require.NotContains(t, w.Body.String(), "the-new-record")
			}
		})
	}
}
