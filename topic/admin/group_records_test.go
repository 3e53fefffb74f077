package admin_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestAGroupRequestThatWouldConfirmNothingIsRefused(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{Partitions: 1})
		h.Write("t", 0, feature.Words("a b")...)

		for _, query := range []string{"", "&confirm=false"} {
			status, body := h.do("POST /groups/g/records?topic=t&n=2"+query, bearer)
			require.Equal(h, 400, status, body)
			require.Contains(h, body, "add confirm=true")
			require.Contains(h, body, "POST /groups/g/confirm?batch=ID")
		}
		require.Empty(h, get[[]string](h, "GET /groups"), "nothing has joined or committed")
	})
}
