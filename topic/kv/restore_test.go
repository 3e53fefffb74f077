package kv_test

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
)

func TestOpenDuringARestoreMayBeRetried(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		n := f.Current()
		store, err := kv.Open(f.Ctx, n, "settings", kv.Config{})
		require.NoError(f, err)
		f.OK(store.Commit(f.Ctx, kv.Put("key", []byte("value"))))
		_, err = kv.Open(f.Ctx, n, "Settings", kv.Config{})
		require.Equal(f, stele.OutcomeRefused, stele.OutcomeOf(err), "%v", err)
		var archive bytes.Buffer
		f.OK(backup.Write(f.Ctx, n, &archive, backup.Config{}))
		require.NoError(f, n.DeleteTopic(f.Ctx, store.Topic()))

		from, to := io.Pipe()
		defer to.Close()
		restored := make(chan error, 1)
		go func() { restored <- feature.ErrOf(backup.Restore(f.Ctx, n, backup.RestoreConfig{}, from)) }()
		f.OK(to.Write(archive.Bytes()))
		time.Sleep(2 * time.Second)
		_, err = kv.Open(f.Ctx, n, "settings", kv.Config{})
		require.Equal(f, stele.OutcomeRetry, stele.OutcomeOf(err), "%v", err)

		require.NoError(f, to.Close())
		require.NoError(f, <-restored)
		store, err = kv.Open(f.Ctx, n, "settings", kv.Config{})
		require.NoError(f, err)
		f.OK(store.Get(f.Ctx, "key"))
	})
}

// replace follows the manual's "Restoring one topic".
func replace(f *feature.Fixture, topic string, archive []byte) {
	f.Helper()
	require.NoError(f, f.Current().DeleteTopic(f.Ctx, topic))
	f.OK(backup.Restore(f.Ctx, f.Current(), backup.RestoreConfig{}, bytes.NewReader(archive)))
}

func save(f *feature.Fixture) []byte {
	f.Helper()
	var archive bytes.Buffer
	f.OK(backup.Write(f.Ctx, f.Current(), &archive, backup.Config{}))
	return archive.Bytes()
}

func TestHandlesFollowARestore(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *topictest.Cluster) {
		client := c.Connect()
		users := []user{open(t, c.Node(0), kv.Config{}), open(t, c.Node(1), kv.Config{StaleReads: true}), open(t, client, kv.Config{})}
		for _, restorer := range []*stele.Node{c.Node(0), client} {
			f := feature.On(t, restorer)
			saved := users[0].put("a", "saved")
			archive := save(f)
			var lost kv.Revision
			for _, u := range users {
				lost = u.put("a", "lost")
			}
			if restorer == client {
				c.Kill(2)
			}
			replace(f, users[0].Topic(), archive)

			require.Equal(t, []string{"a=saved"}, users[0].all("a"))
			for _, u := range users {
				require.Greater(t, u.put("b", ""), lost)
				require.Equal(t, []string{"a=saved"}, u.all("a"))
				require.ErrorIs(t, errOf(u.Update(u.ctx, "a", nil, lost)), kv.ErrConflict)
				require.ErrorIs(t, errOf(pull(t, u.Watch(u.ctx, "", lost))()), kv.ErrUnknownRevision)
				expect(t, pull(t, u.Watch(u.ctx, "", saved)), "b=")
			}
		}
	})
}

func TestAHandleFollowsNoStoreThatWouldRepeatItsRevisions(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		f := feature.On(t, c.Node(0))
		s, idle := open(t, c.Node(0), kv.Config{}), open(t, c.Node(0), kv.Config{})
		idle.put("a", "saved")
		archive := save(f)
		replace(f, s.Topic(), archive)
		s.put("a", "lost")
		replace(f, s.Topic(), archive)
		require.ErrorIs(t, errOf(s.Get(s.ctx, "a")), stele.ErrTopicDeleted)
		require.Equal(t, []string{"a=saved"}, idle.all(""), "it has returned no revision of the first restore")

		unused := open(t, c.Node(0), kv.Config{})
		require.NoError(t, c.Node(0).DeleteTopic(f.Ctx, s.Topic()))
		created := open(t, c.Node(0), kv.Config{})
		require.ErrorIs(t, errOf(unused.Put(s.ctx, "a", nil)), stele.ErrTopicDeleted)
		require.Empty(t, created.all(""))
	})
}
