package kv_test

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
)

// fill writes n keys with a prefix.
func (u user) fill(prefix string, n int) {
	var ops []kv.Op
	for i := range n {
		ops = append(ops, kv.Put(fmt.Sprintf("%s%05d", prefix, i), nil))
	}
	for ops := range slices.Chunk(ops, kv.MaxOps) {
		u.commit(ops...)
	}
}

// flood writes 40 values of a size to keys with a prefix.
func (u user) flood(prefix string, size int) {
	for i := range 40 {
		u.put(fmt.Sprint(prefix, i%3), strings.Repeat("x", size))
	}
}

// A mirror is the copy of a prefix that Follow keeps.
type mirror struct {
	user
	prefix  string
	next    func() (kv.Change, error, bool)
	entries map[string]kv.Entry
}

func (u user) mirror(prefix string) *mirror {
	next, stop := iter.Pull2(u.Follow(u.ctx, prefix))
	u.t.Cleanup(stop)
	return &mirror{u, prefix, next, map[string]kv.Entry{}}
}

// step applies the next change.
func (m *mirror) step() kv.Change {
	m.t.Helper()
	c, err, _ := m.next()
	require.NoError(m.t, err)
	for _, e := range c.Events {
		require.Greater(m.t, e.Revision, m.entries[e.Key].Revision, "%s is repeated", e.Key)
		m.entries[e.Key] = e.Entry
		if e.Deleted {
			delete(m.entries, e.Key)
		}
	}
	return c
}

// catchUp applies changes until one is marked, checks the copy, and returns the number of events.
func (m *mirror) catchUp() (events int) {
	m.t.Helper()
	for c := (kv.Change{}); !c.CaughtUp; events += len(c.Events) {
		c = m.step()
	}
	want := map[string]kv.Entry{}
	for e, err := range m.All(m.ctx, m.prefix) {
		require.NoError(m.t, err)
		want[e.Key] = e
	}
	require.Equal(m.t, want, m.entries)
	return events
}

func TestFollow(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		require.Zero(t, s.mirror("p/").catchUp())
		s.fill("p/", 2100)
		s.put("q", "")
		m := s.mirror("p/")
		require.False(t, m.step().CaughtUp)

		// Keys on both sides of the listing's position change.
		s.commit(kv.Delete("p/00001"), kv.Put("p/00999", nil), kv.Put("p/01000", nil), kv.Delete("p/02000"), kv.Put("p/", nil))
		require.Len(t, m.step().Events, 3)
		s.commit(kv.Put("p/00002", nil), kv.Delete("p/01500"))
		require.Equal(t, 1099+2, m.catchUp())

		s.commit(kv.Put("p/new", nil), kv.Put("q", nil))
		require.Equal(t, 1, m.catchUp())
		require.NoError(t, c.Node(0).DeleteTopic(s.ctx, s.Topic()))
		_, err, _ := m.next()
		require.ErrorIs(t, err, stele.ErrTopicDeleted)
	})
}

func TestFollowRecoversWithTheDifferences(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{HistoryBytes: 1 << 10})
		s.fill("p/", 1100)
		m := s.mirror("")
		m.step()
		gap := func(deleted, changed string) {
			before := s.commit(kv.Delete(deleted), kv.Put(changed, nil))
			s.flood("a/", 200)
			require.ErrorIs(t, errOf(pull(t, s.Watch(s.ctx, "", before))()), kv.ErrCompacted)
		}
		gap("p/00010", "p/00020")
		require.Equal(t, 100+2+3, m.catchUp(), "a gap during the listing")
		gap("p/01050", "p/00020")
		require.Equal(t, 2+3, m.catchUp(), "a gap after it")
	})
}

func TestOtherPrefixesDoNotEndAWatch(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		// The long test writes 40 MiB past the default history.
		size, client := longtest.Pick(1<<10, 1<<20), c.Connect()
		s := open(t, c.Node(0), kv.Config{HistoryBytes: int64(32 * size)})
		start := s.put("own/0", "")
		next := pull(t, open(t, client, kv.Config{}).Watch(s.ctx, "own/", start))
		s.put("own/1", "")
		expect(t, next, "own/1=")

		s.put("own/2", "")
		last := s.commit(kv.Delete("own/1"))
		time.Sleep(100 * time.Millisecond) // a round trip; the writes below take no virtual time
		s.flood("other/", size)
		expect(t, next, "own/2=", "own/1 deleted") // although its loop was busy

		c.CutClient(client, 0)
		s.flood("other/", size)
		s.put("own/3", "")
		c.Heal()
		expect(t, next, "own/3=")                                  // although it was cut off
		expect(t, pull(t, s.Watch(s.ctx, "own/", last)), "own/3=") // although it starts late
		require.ErrorIs(t, errOf(pull(t, s.Watch(s.ctx, "own/", start))()), kv.ErrCompacted)
	})
}

func TestAWatchReadsOnlySoFarAhead(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0), kv.Config{HistoryBytes: 1 << 10})
		next := pull(t, s.Watch(s.ctx, "own/", 0))
		s.put("own/0", "")
		expect(t, next, "own/0=")
		for range 14 {
			s.put("own/1", strings.Repeat("x", kv.MaxValueSize/2))
			time.Sleep(10 * time.Millisecond)
		}
		held := 0
		for _, err := next(); err == nil; _, err = next() {
			held++
			require.LessOrEqual(t, held, 3, "1 MiB and a response")
		}
		require.Equal(t, 3, held)
	})
}
