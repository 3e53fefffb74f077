package topictest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

func TestFaultsOnTheHostsTransport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network pipenet.Network
		var made []transport.Transport
		c := topictest.StartOn(t, 3, func(name, _ string) transport.Transport {
			tr, err := transport.NewTCP(transport.TCPConfig{Listener: network.Listen(name), Dialer: network.Dial})
			require.NoError(t, err)
			made = append(made, tr)
			return tr
		})
		_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{})
		require.NoError(t, err)

		old := c.Leader("orders", 0)
		c.Partition(old)
		next := c.Leader("orders", 0)
		require.NotEqual(t, old, next)
		require.EqualValues(t, 0, produce(t, c.Node(next)))

		c.Heal()
		c.Restart(old)
		c.WaitReady()
		require.EqualValues(t, 1, produce(t, c.Node(old)))
		require.EqualValues(t, 2, produce(t, c.Node(c.Add())))

		client := c.Connect()
		require.EqualValues(t, 3, produce(t, client))
		c.CutClient(client)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = client.CreateTopic(ctx, "more", stele.TopicConfig{})
		require.ErrorIs(t, err, context.DeadlineExceeded)

		require.Len(t, made, 6)
		for _, tr := range made {
			require.NotZero(t, tr.Stats().Calls, tr.Addr())
		}
	})
}
