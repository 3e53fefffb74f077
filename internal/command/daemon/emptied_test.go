//go:build integration

package daemon

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/archive"
)

func TestAnEmptyClusterDoesNotServeBesideItsOwnArchive(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		newStore("own")
		newStore("another")
		d := newDeployment(t, "shop", 3, 0)
		require.Nil(t, d.start("-archive own://"), "the first start of all")
		d.save("old")

		d = d.withEmptyDisks(0)
		why := d.start("-archive own://")
		require.NotNil(t, why)
		require.Contains(t, why.Reason, "-restore-archive auto")
		require.Contains(t, why.Reason, "another location")

		// A topic would end the wait, and with it the chance of a restore.
		client := d.connect()
		for _, node := range []*stele.Node{client, d.Current()} {
			_, err := node.EnsureTopic(d.Within(20*time.Second), "t", stele.TopicConfig{})
			require.Error(t, err)
		}
		client.Abort()
		require.Empty(t, d.Current().Topics())
		require.Contains(t, d.problems(), "restore_failed")

		d.kill()
		require.Nil(t, d.start("-archive own:// -restore-archive auto"))
		require.Equal(t, "old", d.text())

		d = d.withEmptyDisks(0)
		require.NotNil(t, d.start("-archive own://"))
		d.kill()
		require.Nil(t, d.start("-archive another://"))
		client = d.connect()
		defer client.Abort()
		d.OK(client.EnsureTopic(d.Within(20*time.Second), "t", stele.TopicConfig{}))
	})
}

func TestOnlyAnEmptySuccessorWaitsForItsArchive(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		newStore("own")
		d := deploy(t, "-archive own://")
		d.save("old")

		d.kill()
		require.Nil(t, d.start("-archive own://"), "a restart")
		require.NoError(t, d.Current().DeleteTopic(d.Ctx, "t"))
		require.NoError(t, archive.Sync(d.Within(3*time.Minute), d.Current()))

		d.kill()
		require.Nil(t, d.start("-archive own://"), "a restart without topics")
		d.kill()

		require.Nil(t, newDeployment(t, "billing", 1, 0).start("-archive own://"), "a cluster of another name")
	})
}
