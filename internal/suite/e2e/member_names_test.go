//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestErrorsCallMembersByName(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("orders", stele.TopicConfig{Replicas: 1})
		at := stele.TopicPartition{Topic: "orders"}
		i := f.Leader("orders", 0)
		node := f.Node((i + 1) % 3)
		holder, other := f.Node(i).Status().Name, node.Status().Name

		err := node.TransferLeadership(f.Ctx, at, other)
		require.ErrorContains(t, err, "transfer leadership of orders/0 to "+other+":")
		require.ErrorContains(t, err, other+" has no replica of orders/0")

		err = node.MoveReplica(f.Ctx, at, other, holder)
		require.ErrorContains(t, err, "move orders/0 from "+other+" to "+holder+":")
		require.ErrorContains(t, err, other+" has no replica of orders/0")

		f.Kill(i)
		_, err = node.Offsets(f.Within(10*time.Second), "orders")
		require.ErrorContains(t, err, "topic.offsets at "+holder+":")
	})
}
