//go:build integration

package e2e

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/transport"
)

// mute is the transport of a member that votes, but announces no version. It answers the others' question about
// the floor with an error of the given code.
type mute struct {
	transport.Transport
	code string
}

func concernsVersion(method string) bool {
	return strings.HasPrefix(method, "member.") || method == metastore.MethodPropose
}

func (m mute) Start(id transport.Identity, h transport.Handler) error {
	return m.Transport.Start(id, muteHandler{h, m.code})
}

func (m mute) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if concernsVersion(method) {
		return nil, transport.ErrUnreachable
	}
	return m.Transport.Call(ctx, to, method, req)
}

type muteHandler struct {
	transport.Handler
	code string
}

func (h muteHandler) HandleCall(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	if concernsVersion(method) {
		return nil, codedError(h.code)
	}
	return h.Handler.HandleCall(ctx, from, method, req)
}

type codedError string

func (e codedError) Error() string     { return string(e) }
func (e codedError) ErrorCode() string { return string(e) }

// startWithMute starts a new cluster whose third member is mute.
func startWithMute(c *testcluster.Cluster, code string) {
	c.Start(0)
	c.Start(1)
	c.StartWith(2, func(cfg *stele.Config) { cfg.Transport = mute{cfg.Transport, code} })
}

func TestANewClusterRaisesItsVersionOnce(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		all := newMemberEventLog()
		config := func(cfg *stele.Config) { cfg.Events = all.events(cfg.Name) }
		testcluster.Run(t, testcluster.Options{Nodes: nodes, Config: config}, func(c *testcluster.Cluster) {
			c.StartAll()
			for i := range nodes {
				require.EqualValues(c.T, metastore.NewestVersion, internalsOf(c.Node(i)).Meta.ClusterVersion())
			}
			c.Sleep(5 * time.Second)
			require.Len(c.T, all.noticed(stele.NoticeVersion), 1)
		})
	}
}

func TestASilentMemberDoesNotKeepTheClusterBelowTheFloor(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		began := time.Now()
		startWithMute(c, "retry")
		c.WaitReady()
		require.Less(c.T, time.Since(began), 3*time.Second)
		require.EqualValues(c.T, metastore.OldestVersion, version(c, 0))

		mustCreate(c, 0, "orders", 1)
		_, err := c.Node(1).CreateQueue(c.T.Context(), "orders", "q", stele.QueueConfig{})
		require.NoError(c.T, err)
	})
}

func TestAMemberBelowTheFloorKeepsNodesFromServing(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		t := c.T
		startWithMute(c, "unsupported")

		const advice = "needs 9, which is not supported by node-3: run release 0.12.0 on all members first"
		require.ErrorContains(t, notReady(c, 0), advice)
		require.Equal(t, stele.CatchingUp, c.Node(1).Readiness().Code)
		_, err := c.Node(1).CreateTopic(t.Context(), "orders", stele.TopicConfig{})
		require.ErrorContains(t, err, advice)
		require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))

		// Nothing has been written that the member could not read.
		meta := internalsOf(c.Node(0)).Meta
		require.EqualValues(t, 1, meta.ClusterVersion())
		require.LessOrEqual(t, meta.NewestApplied(), metastore.NewestOf(1))

		waiting := make(chan error, 1)
		node := c.Node(1)
		go func() { waiting <- node.WaitReady(t.Context()) }()
		c.Close(1)
		require.ErrorIs(t, <-waiting, stele.ErrClosed)
		c.Start(1)

		c.Close(2)
		c.Start(2)
		c.WaitReady()
		mustCreate(c, 1, "orders", 1)
	})
}

func TestMaxVersionBelowTheFloorNamesTheRemedy(t *testing.T) {
	_, err := stele.Open(t.Context(), stele.Config{Dir: t.TempDir(), MaxVersion: metastore.OldestVersion - 1})
	require.ErrorAs(t, err, new(*stele.ConfigError))
	require.ErrorContains(t, err, "first raise this setting on all its members while they run release 0.12.0")
}
