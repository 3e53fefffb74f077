package transport_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/network/quiet"
	"github.com/stelelog/stele/internal/network/slowpath"
	"github.com/stelelog/stele/transport"
)

func TestATransportSeesEveryMarkAndItsReportsArrive(t *testing.T) {
	bulk := &netaddr.Bulk{UsuallySmall: true}
	var roundTrip slowpath.RoundTrip
	var rates []int

	unmarked := netaddr.OnProgress(t.Context(), func(p netaddr.Progress) { rates = append(rates, p.BytesPerSecond) })
	redialed := netaddr.WithRedial(roundTrip.Observe(unmarked))
	needs := transport.NeedsOf(netaddr.WithSingleUse(quiet.LongPoll(netaddr.WithBulk(redialed, bulk))))
	require.True(t, needs.Bulk && needs.UsuallySmall && needs.LongPoll && needs.Redial && needs.SingleUse)
	require.False(t, needs.AnyName)
	require.False(t, transport.NeedsOf(redialed).Bulk, "a mark does not reach the context that it was added to")

	transport.NeedsOf(unmarked).SeparatesBulk()
	transport.NeedsOf(unmarked).NoteRoundTrip(time.Second)
	transport.Needs{}.NoteProgress(1)
	require.False(t, bulk.Separated.Load())
	require.Zero(t, roundTrip.Fit(0))

	needs.SeparatesBulk()
	needs.NoteRoundTrip(time.Second)
	needs.NoteProgress(1000)
	require.True(t, bulk.Separated.Load())
	require.Equal(t, 2*time.Second, roundTrip.Fit(0))
	require.Equal(t, []int{1000}, rates)
}
