package admin_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

func TestASoleMemberThatRespondsWasJustHeard(t *testing.T) {
	withHost(t, func(h *host) {
		virtual.Sleep(3 * time.Minute)
		for _, request := range []string{"GET /members", "GET /members?local=true"} {
			require.WithinDuration(h, time.Now(), get[api.ClusterAnswer](h, request).Members[0].Heard, time.Second, request)
		}
	})
}
