package admin_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestADrainedNodeClosesConnectionsWhileItStillTakesWrites(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 4)
		h.Create("t", stele.TopicConfig{})
		write := func() (connection string) {
			w := h.serve("POST /topics/t/records a", bearer)
			require.Equal(h, 200, w.Code, w.Body)
			return w.Header().Get("Connection")
		}
		require.Empty(h, write())

		h.OK(h.Node(1).Decommission(h.Ctx, "node-0", stele.DecommissionOptions{}))
		h.Until("the probe fails", func() bool { return h.serve("GET /ready").Code != 200 })
		require.Equal(h, "close", write())
		require.Equal(h, "a a", h.Text("t"))
	})
}
