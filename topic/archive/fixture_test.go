package archive

import (
	"context"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

// A site is a cluster with a topic "t", and its store.
type site struct {
	*feature.Fixture
	store     *bucket.Memory
	cfg       Config
	archivers map[int]*Archiver
	copies    int
}

// brief keeps little, so that tests see bases and deletions within minutes.
var brief = Config{Every: 5 * time.Second, Keep: time.Minute}

func newSite(f *feature.Fixture, store *bucket.Memory, cfg Config) *site {
	f.Allow(time.Hour)
	return &site{Fixture: f, store: store, cfg: cfg, archivers: map[int]*Archiver{}}
}

// run calls test once every node archives, and the first point is written.
func run(t *testing.T, nodes int, cfg Config, test func(*site), configure ...func(*stele.Config)) {
	virtual.Test(t, func(t *testing.T) {
		s := newSite(feature.Start(t, nodes, configure...), new(bucket.Memory), cfg)
		s.Create("t", stele.TopicConfig{})
		for i := range nodes {
			s.archive(i, s.Node(i))
		}
		s.sync()
		test(s)
	})
}

func (s *site) archive(i int, node *stele.Node) {
	s.Helper()
	a, err := Start(s.Ctx, node, s.store, s.cfg)
	require.NoError(s, err)
	s.archivers[i] = a
	s.Cleanup(a.Close)
}

func (s *site) put(words string) { s.Helper(); s.Write("t", 0, feature.Words(words)...) }

func (s *site) sync() { s.Helper(); require.NoError(s, Sync(s.Ctx, s.Current())) }

func (s *site) status() Status {
	s.Helper()
	status, err := Describe(s.Ctx, s.Current())
	require.NoError(s, err)
	return status
}

// writer returns the node that writes the archive.
func (s *site) writer() (node int) {
	s.Until("there is one writer", func() bool {
		writers := 0
		for i, a := range s.archivers {
			if a.engine.turn.Load() != nil {
				node, writers = i, writers+1
			}
		}
		return writers == 1
	})
	return node
}

func (s *site) find(q Query) Point {
	s.Helper()
	p, err := Find(s.Ctx, s.store, q)
	require.NoError(s, err)
	return p
}

// restored returns the values that a restore of a point gives a topic. It uses a copy, which it deletes.
func (s *site) restored(q Query, topic string) string {
	s.Helper()
	s.copies++
	name := "copy" + feature.Count(s.copies, 1)
	s.OK(Restore(s.Ctx, s.Current(), s.store, s.find(q), backup.RestoreConfig{
		Topics: []string{topic}, Rename: map[string]string{topic: name}, NoGroups: true, NoQueues: true, NoRetention: true,
	}))
	defer func() { require.NoError(s, s.Current().DeleteTopic(s.Ctx, name, stele.WithGrace(0))) }()
	return s.Text(name)
}

// scanned returns the values that Records finds.
func (s *site) scanned(q Query, topic string) string {
	s.Helper()
	var values []string
	for r, err := range Records(s.Ctx, s.store, s.find(q), topic) {
		require.NoError(s, err)
		values = append(values, string(r.Value))
	}
	return strings.Join(values, " ")
}

func (s *site) verify() {
	s.Helper()
	_, _, err := Verify(s.Ctx, s.store, "")
	require.NoError(s, err)
}

// busy writes the next number to "t" every 10 s for a time.
func (s *site) busy(d time.Duration) {
	s.Helper()
	for range d / (10 * time.Second) {
		s.put(feature.Count(len(s.Read("t")), 1))
		time.Sleep(10 * time.Second)
	}
}

// large returns records of 400 kB that do not compress, with the value "large".
func large(n int) (records []stele.Record) {
	random := rand.NewChaCha8([32]byte{})
	for range n {
		r := feature.Padded("large", 400_000)
		_, _ = random.Read(r.Headers[0].Value)
		records = append(records, r)
	}
	return records
}

// delay makes the next request that matches wait until release is called, whatever its context.
func (s *site) delay(op, key string) (arrived <-chan struct{}, release func()) {
	here, released, done, first := make(chan struct{}), make(chan struct{}), make(chan struct{}), make(chan bool, 1)
	first <- true
	close(first)
	s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
		if !r.Is(op, key) || !<-first {
			return do()
		}
		close(here)
		<-released
		defer close(done)
		return do()
	})
	return here, func() { close(released); <-done }
}

func remove([]byte) []byte { return nil }
