package kv_test

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
)

func TestDeletePrefix(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		remove := func(prefix string) int {
			n, err := s.DeletePrefix(s.ctx, prefix)
			require.NoError(t, err)
			return n
		}
		next := pull(t, s.Watch(s.ctx, "", s.commit(kv.Put("a", nil), kv.Put("a/", nil), kv.Put("a/1", nil).WithTTL(time.Second), kv.Put("a0", nil))))
		require.Equal(t, []int{2, 0}, []int{remove("a/"), remove("a/")})
		require.NoError(t, errOf(s.Create(s.ctx, "a/1", nil)))
		expect(t, next, "a/ deleted, a/1 deleted", "a/1=")
		time.Sleep(2 * time.Second)
		s.fill("many/", 10_001)
		require.Equal(t, 10_001, remove("many/"))

		var archive bytes.Buffer
		require.NoError(t, errOf(backup.Write(s.ctx, c.Node(0), &archive, backup.Config{})))
		require.NoError(t, c.Node(0).DeleteTopic(s.ctx, s.Topic()))
		require.NoError(t, errOf(backup.Restore(s.ctx, c.Node(0), backup.RestoreConfig{}, &archive)))
		s = open(t, c.Node(0), kv.Config{})
		require.Equal(t, []string{"a=", "a/1=", "a0="}, s.all(""))
		require.Equal(t, 3, remove(""))
	})
}

func TestGetMany(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		a, b := s.put("a", "1"), s.put("b", "")
		last := s.put("large", strings.Repeat("x", kv.MaxValueSize))
		entries, revision, err := s.GetMany(s.ctx, "b", "absent", "a")
		require.NoError(t, err)
		require.Equal(t, []kv.Entry{{Key: "b", Value: []byte{}, Revision: b}, {Key: "absent"}, {Key: "a", Value: []byte("1"), Revision: a}}, entries)
		require.Equal(t, last, revision)
		for _, keys := range [][]string{{"a", ""}, slices.Repeat([]string{"a"}, kv.MaxOps+1), slices.Repeat([]string{"large"}, 4)} {
			_, _, err := s.GetMany(s.ctx, keys...)
			require.ErrorAs(t, err, new(*stele.InvalidError))
		}
	})
}

func TestModify(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		modify := func(ctx context.Context, f func(kv.Entry) (kv.Op, error)) error { return errOf(s.Modify(ctx, "n", f)) }
		const racers = 30
		results := make(chan error)
		for range racers {
			go func() {
				results <- modify(s.ctx, func(e kv.Entry) (kv.Op, error) {
					time.Sleep(time.Millisecond) // so that they collide
					return kv.Put(e.Key, append(e.Value, 'x')), nil
				})
			}()
		}
		for range racers {
			require.NoError(t, <-results)
		}
		require.Equal(t, []string{"n=" + strings.Repeat("x", racers)}, s.all(""))

		require.Equal(t, kv.ErrConflict, modify(s.ctx, func(kv.Entry) (kv.Op, error) { return kv.Delete("n"), kv.ErrConflict }))
		require.ErrorAs(t, modify(s.ctx, func(kv.Entry) (kv.Op, error) { return kv.Delete("m"), nil }), new(*stele.InvalidError))
		require.ErrorAs(t, modify(s.ctx, nil), new(*stele.InvalidError))
		short, cancel := context.WithTimeout(s.ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, modify(short, func(kv.Entry) (kv.Op, error) { s.put("n", ""); return kv.Delete("n"), nil }), context.DeadlineExceeded)
		require.NoError(t, modify(s.ctx, func(kv.Entry) (kv.Op, error) { return kv.Delete("n"), nil }))
		require.Empty(t, s.all(""))
	})
}
