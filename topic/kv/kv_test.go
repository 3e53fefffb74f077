package kv_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A user calls a store, and fails the test on errors.
type user struct {
	*kv.Store
	t   *testing.T
	ctx context.Context
}

func open(t *testing.T, node *stele.Node, cfg kv.Config) user {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	t.Cleanup(cancel)
	s, err := kv.Open(ctx, node, "test", cfg)
	require.NoError(t, err)
	return user{s, t, ctx}
}

func (u user) commit(ops ...kv.Op) kv.Revision {
	u.t.Helper()
	revision, err := u.Commit(u.ctx, ops...)
	require.NoError(u.t, err)
	return revision
}

func (u user) put(key, value string) kv.Revision { return u.commit(kv.Put(key, []byte(value))) }

// all returns "key=value" for each key with a prefix.
func (u user) all(prefix string) (pairs []string) {
	u.t.Helper()
	page, err := u.List(u.ctx, prefix, kv.ListConfig{})
	require.NoError(u.t, err)
	for _, e := range page.Entries {
		pairs = append(pairs, e.Key+"="+string(e.Value))
	}
	return pairs
}

// pull returns a function that describes the next change of a watch.
func pull(t *testing.T, changes iter.Seq2[kv.Change, error]) func() (string, error) {
	next, stop := iter.Pull2(changes)
	t.Cleanup(stop)
	return func() (string, error) {
		c, err, _ := next()
		var events []string
		for _, e := range c.Events {
			assert.Equal(t, c.Revision, e.Revision)
			switch {
			case e.Expired && e.Deleted:
				events = append(events, e.Key+" expired")
			case e.Deleted:
				events = append(events, e.Key+" deleted")
			default:
				events = append(events, e.Key+"="+string(e.Value))
			}
		}
		return strings.Join(events, ", "), err
	}
}

func expect(t *testing.T, next func() (string, error), changes ...string) {
	t.Helper()
	for _, want := range changes {
		got, err := next()
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func errOf[T any](_ T, err error) error { return err }

func withCluster(t *testing.T, nodes int, test func(*testing.T, *topictest.Cluster)) {
	virtual.Test(t, func(t *testing.T) { test(t, feature.Start(t, nodes).Cluster) })
}

func TestConditions(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		require.ErrorIs(t, errOf(s.Get(s.ctx, "a")), kv.ErrNotFound)
		first, err := s.Create(s.ctx, "a", nil)
		require.NoError(t, err)
		e, err := s.Get(s.ctx, "a")
		require.NoError(t, err)
		require.Equal(t, kv.Entry{Key: "a", Value: []byte{}, Revision: first}, e)
		require.ErrorIs(t, errOf(s.Create(s.ctx, "a", nil)), kv.ErrExists)
		require.ErrorIs(t, errOf(s.Update(s.ctx, "b", nil, first)), kv.ErrNotFound)
		second, err := s.Update(s.ctx, "a", []byte("2"), first)
		require.NoError(t, err)
		require.Greater(t, second, first)
		require.ErrorIs(t, s.DeleteIf(s.ctx, "a", second+1000), kv.ErrConflict)

		_, err = s.Commit(s.ctx, kv.Put("b", nil), kv.Check("c", 0), kv.Delete("a").If(first))
		require.Equal(t, &kv.ConflictError{Key: "a", Expected: first, Actual: second}, err)
		require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
		require.NoError(t, s.Delete(s.ctx, "absent"))
		require.Equal(t, second, s.commit(kv.Check("a", second)), "nothing has changed")
		require.Equal(t, []string{"a=2"}, s.all(""))

		third := s.commit(kv.Delete("a").If(second), kv.Put("b", []byte("1")), kv.Put("b", []byte("2")).If(0), kv.Put("c", nil), kv.Delete("c"))
		require.Equal(t, []string{"b=2"}, s.all(""))
		require.EqualValues(t, 1, statusOf(c.Node(0)).Items)
		require.NoError(t, s.DeleteIf(s.ctx, "b", third))
		require.Empty(t, s.all(""))
	})
}

func TestListPages(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		long := "b" + strings.Repeat("\xff", kv.MaxKeySize-1)
		for _, key := range []string{"\x00", "a", "b", "b\x00", "b/1", long, "c", "\xff", "\xff\xff"} {
			s.put(key, "")
		}
		for _, key := range []string{"large/1", "large/2", "large/3"} {
			s.put(key, strings.Repeat("x", kv.MaxValueSize/2))
		}
		pages := func(prefix string, cfg kv.ListConfig) (all [][]string) {
			for more := true; more; {
				page, err := s.List(s.ctx, prefix, cfg)
				require.NoError(t, err)
				var keys []string
				for _, e := range page.Entries {
					keys = append(keys, e.Key)
				}
				all, cfg.After, more = append(all, keys), page.Next, page.Next != ""
			}
			return all
		}
		require.Equal(t, [][]string{{"b", "b\x00"}, {"b/1", long}}, pages("b", kv.ListConfig{Limit: 2}))
		require.Equal(t, [][]string{{"\xff", "\xff\xff"}}, pages("\xff", kv.ListConfig{}))
		require.Equal(t, [][]string{nil}, pages("b", kv.ListConfig{After: long}))
		require.Equal(t, [][]string{nil}, pages("a", kv.ListConfig{After: "z"}))
		require.Equal(t, [][]string{{"large/1", "large/2"}, {"large/3"}}, pages("large/", kv.ListConfig{}))
		require.Equal(t, []string{"\x00"}, pages("", kv.ListConfig{Limit: 1})[0])
	})
}

func TestBadInputChangesNothing(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		ok, long, large := kv.Put("ok", nil), strings.Repeat("k", kv.MaxKeySize+1), make([]byte, kv.MaxValueSize)
		big := kv.Put("k", large)
		for name, err := range map[string]error{
			"empty key":       errOf(s.Commit(s.ctx, ok, kv.Put("", nil))),
			"long key":        errOf(s.Commit(s.ctx, ok, kv.Delete(long))),
			"large value":     errOf(s.Put(s.ctx, "k", append(large, 0))),
			"large commit":    errOf(s.Commit(s.ctx, big, big, big, big)),
			"no ops":          errOf(s.Commit(s.ctx)),
			"too many ops":    errOf(s.Commit(s.ctx, slices.Repeat([]kv.Op{ok}, kv.MaxOps+1)...)),
			"zero op":         errOf(s.Commit(s.ctx, kv.Op{})),
			"negative TTL":    errOf(s.Commit(s.ctx, ok.WithTTL(-1))),
			"long TTL":        errOf(s.Commit(s.ctx, ok.WithTTL(kv.MaxTTL+1))),
			"TTL of a delete": errOf(s.Commit(s.ctx, kv.Delete("k").WithTTL(time.Second))),
			"Get":             errOf(s.Get(s.ctx, long)),
			"prefix":          errOf(s.List(s.ctx, long, kv.ListConfig{})),
			"After":           errOf(s.List(s.ctx, "", kv.ListConfig{After: long})),
			"Limit":           errOf(s.List(s.ctx, "", kv.ListConfig{Limit: 10_001})),
			"Watch":           errOf(pull(t, s.Watch(s.ctx, long, 0))()),
			"Follow":          errOf(pull(t, s.Follow(s.ctx, long))()),
			"DeletePrefix":    errOf(s.DeletePrefix(s.ctx, long)),
			"WatchKey":        errOf(pull(t, s.WatchKey(s.ctx, "", 0))()),
			"name":            errOf(kv.Open(s.ctx, c.Node(0), "a/b", kv.Config{})),
			"HistoryBytes":    errOf(kv.Open(s.ctx, c.Node(0), "a", kv.Config{HistoryBytes: 1})),
			"node":            errOf(kv.Open(s.ctx, nil, "a", kv.Config{})),
		} {
			assert.ErrorAs(t, err, new(*stele.InvalidError), name)
		}
		var none context.Context
		require.ErrorIs(t, errOf(s.Put(none, "k", nil)), stele.ErrRefused)
		require.ErrorIs(t, errOf(pull(t, s.Watch(none, "", 0))()), stele.ErrRefused)
		require.ErrorIs(t, errOf(pull(t, s.Watch(none, "a", 0))()), stele.ErrRefused)
		require.ErrorIs(t, errOf(pull(t, s.Follow(none, "a"))()), stele.ErrRefused)
		require.ErrorIs(t, errOf(pull(t, s.Watch(s.ctx, "", 1))()), kv.ErrUnknownRevision)
		revision, err := s.Revision(s.ctx)
		require.NoError(t, err)
		require.Zero(t, revision)
		s.commit(kv.Put(long[1:], large).WithTTL(kv.MaxTTL))
		s.commit(slices.Repeat([]kv.Op{ok}, kv.MaxOps)...)
	})
}

func TestKeysExpireThroughTheLossOfTheLeader(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Connect(), kv.Config{})
		ttl := func(key string, d time.Duration) kv.Op { return kv.Put(key, nil).WithTTL(d) }
		began := time.Now().Truncate(time.Millisecond)
		s.commit(ttl("late", 40*time.Second), ttl("kept", 5*time.Second), ttl("renewed", 5*time.Second), ttl("gone", 5*time.Second))
		next := pull(t, s.Watch(s.ctx, "", s.commit(kv.Put("kept", nil), ttl("renewed", 20*time.Second), kv.Delete("gone"), ttl("early", time.Second))))
		expect(t, next, "early expired")
		e, err := s.Get(s.ctx, "renewed")
		require.NoError(t, err)
		require.False(t, e.Expires.Before(began.Add(20*time.Second)))
		c.Kill(c.Leader(s.Topic(), 0))
		expect(t, next, "renewed expired")
		require.False(t, time.Now().Before(e.Expires))
		expect(t, next, "late expired")

		var many []kv.Op
		for i := range 600 {
			many = append(many, ttl(fmt.Sprint(i), time.Second))
		}
		s.commit(many...)
		time.Sleep(20 * time.Second)
		require.Equal(t, []string{"kept="}, s.all(""))
	})
}

// Every increment happens once, and a watcher sees each, although nodes fail.
func TestCountersAndWatchesThroughFailures(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *topictest.Cluster) {
		const workers, each = 3, 25
		var busy sync.WaitGroup
		s := open(t, c.Connect(), kv.Config{})
		for range workers {
			s := open(t, c.Connect(), kv.Config{})
			busy.Go(func() {
				for done := 0; done < each && !t.Failed(); time.Sleep(200 * time.Millisecond) {
					e, _ := s.Get(s.ctx, "n")
					n, _ := strconv.Atoi(string(e.Value))
					_, err := s.Commit(s.ctx, kv.Put("n", []byte(strconv.Itoa(n+1))).If(e.Revision), kv.Put("next", nil))
					if !errors.Is(err, kv.ErrConflict) && assert.NoError(t, err) {
						done++
					}
				}
			})
		}
		busy.Go(func() {
			n := 0
			for change, err := range s.WatchKey(s.ctx, "n", 0) {
				n++
				if !assert.NoError(t, err) || !assert.Len(t, change.Events, 1) ||
					!assert.Equal(t, strconv.Itoa(n), string(change.Events[0].Value)) || n == workers*each {
					return
				}
			}
		})
		for i := range 3 {
			time.Sleep(time.Second)
			c.Kill(i)
			time.Sleep(3 * time.Second)
			c.Restart(i)
			c.WaitReady()
		}
		busy.Wait()
		require.Equal(t, []string{"n=75", "next="}, s.all(""))
	})
}

func TestAMinorityServesOnlyStaleReads(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *topictest.Cluster) {
		writer, s, stale := open(t, c.Node(0), kv.Config{}), open(t, c.Node(1), kv.Config{}), open(t, c.Node(1), kv.Config{StaleReads: true})
		next := pull(t, s.Watch(t.Context(), "", s.put("a", "1")))
		time.Sleep(5 * time.Second)
		c.Partition(1)
		writer.put("a", "2")
		require.Equal(t, []string{"a=1"}, stale.all(""))
		short, cancel := context.WithTimeout(s.ctx, 3*time.Second)
		defer cancel()
		_, readErr := s.Get(short, "a")
		require.ErrorIs(t, readErr, stele.ErrRetry)
		short, cancel = context.WithTimeout(s.ctx, 3*time.Second)
		defer cancel()
		for _, err := range []error{readErr, s.Delete(short, "absent")} {
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, 1, strings.Count(err.Error(), context.DeadlineExceeded.Error()), err)
		}
		var healing sync.WaitGroup
		defer healing.Wait()
		healing.Go(func() { time.Sleep(50 * time.Second); c.Heal() })
		expect(t, next, "a=2")
	})
}

func TestOnlyASlowWatcherFallsBehind(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{HistoryBytes: 1 << 10})
		slow := pull(t, s.Watch(s.ctx, "", 0))
		s.commit(kv.Put("a", []byte("1")), kv.Put("b", nil), kv.Delete("b"))
		expect(t, slow, "a=1, b=, b deleted")
		var quiet sync.WaitGroup
		quiet.Go(func() {
			for change, err := range s.Watch(s.ctx, "quiet/", 0) {
				if assert.NoError(t, err) {
					assert.Equal(t, "quiet/1", change.Events[0].Key)
				}
				return
			}
		})
		synctest.Wait()
		var revisions []kv.Revision
		for range 30 {
			revisions = append(revisions, s.put("a", strings.Repeat("x", 100)))
		}
		s.put("quiet/1", "")
		quiet.Wait()
		require.ErrorIs(t, errOf(slow()), kv.ErrCompacted)
		require.NoError(t, errOf(pull(t, s.Watch(s.ctx, "", revisions[22]))()), "within HistoryBytes")
	})
}

func TestWatchesEnd(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		short, cancel := context.WithTimeout(s.ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, errOf(pull(t, s.Watch(short, "", 0))()), context.DeadlineExceeded)
		for _, end := range []struct {
			cause func() error
			want  error
		}{
			{func() error { return c.Node(0).DeleteTopic(s.ctx, s.Topic()) }, stele.ErrTopicDeleted},
			{func() error { return c.Node(0).Close(s.ctx) }, stele.ErrClosed},
		} {
			s, caused := open(t, c.Node(0), kv.Config{}), make(chan error)
			time.AfterFunc(time.Second, func() { caused <- end.cause() })
			require.ErrorIs(t, errOf(pull(t, s.Watch(s.ctx, "", 0))()), end.want)
			require.NoError(t, <-caused)
			require.ErrorIs(t, errOf(s.Put(s.ctx, "a", nil)), end.want)
			require.ErrorIs(t, errOf(s.Get(s.ctx, "a")), end.want)
		}
	})
}

func TestAFullDiskRefusesWritesAndServesReads(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		s.put("a", "1")
		c.FillDisk(0)
		short, cancel := context.WithTimeout(s.ctx, 5*time.Second)
		defer cancel()
		require.ErrorAs(t, errOf(s.Put(short, "a", nil)), new(*stele.DiskFullError))
		require.Equal(t, []string{"a=1"}, s.all(""))
		c.Stop(0)
		c.FreeDisk(0)
		c.Restart(0)
		require.Equal(t, []string{"a=1"}, open(t, c.Node(0), kv.Config{}).all(""))
	})
}

func TestRestoreFromABackup(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		saved := s.commit(kv.Put("a", []byte("1")), kv.Put("b", nil).WithTTL(time.Minute))
		var archive bytes.Buffer
		require.NoError(t, errOf(backup.Write(s.ctx, c.Node(0), &archive, backup.Config{})))
		s.put("a", "2")
		lost := s.put("a", "3")
		require.NoError(t, c.Node(0).DeleteTopic(s.ctx, s.Topic()))
		require.NoError(t, errOf(backup.Restore(s.ctx, c.Node(0), backup.RestoreConfig{}, &archive)))

		s = open(t, c.Node(0), kv.Config{})
		require.Equal(t, []string{"a=1", "b="}, s.all(""))
		require.Greater(t, s.put("a", "4"), lost)
		require.ErrorIs(t, errOf(pull(t, s.Watch(s.ctx, "", lost))()), kv.ErrUnknownRevision)
		expect(t, pull(t, s.Watch(s.ctx, "", saved)), "a=4", "b expired")
	})
}

func TestListingKeysWithoutValues(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		s, err := kv.Open(f.Ctx, f.Node(0), "test", kv.Config{})
		require.NoError(f, err)
		revision, err := s.Commit(f.Ctx, kv.Put("a", megabyte), kv.Put("b", nil))
		require.NoError(f, err)

		page, err := s.List(f.Ctx, "", kv.ListConfig{KeysOnly: true})
		require.NoError(f, err)
		want := []kv.Entry{{Key: "a", Revision: revision}, {Key: "b", Revision: revision}}
		require.Equal(f, want, page.Entries)
		require.Empty(f, page.Next)
	})
}
