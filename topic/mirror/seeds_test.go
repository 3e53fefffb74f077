//go:build integration

package mirror

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

var (
	seeds     = flag.Int("seeds", longtest.Sizes(4, 12, 500), "number of seeds")
	firstSeed = flag.Int("seeds.from", 1, "first seed")
)

// A story is a source and a destination with several senders, which suffer drawn faults while the source is written.
type story struct {
	*world
	random              *rand.Rand
	source, destination *site
	pulls               bool

	disk *simfs.FS // of a destination that has one node

	senders []func() // stops the sender on each node of the site that runs them
	written int
}

func TestDrawnFaultsCauseNoGapRepeatOrReordering(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			run(t, func(w *world) {
				s := newStory(w, uint64(seed))
				for range 10 {
					s.write()
					s.fault()
					s.write()
				}
				s.check()
			})
		})
	}
}

func newStory(w *world, seed uint64) *story {
	r := rand.New(rand.NewPCG(seed, 0))
	s := &story{
		world:  w,
		random: r,
		pulls:  r.IntN(3) == 0,
	}

	s.source = w.cluster("source", 1+2*r.IntN(2))
	if r.IntN(2) == 0 {
		s.disk = simfs.New(seed)
		s.destination = w.cluster("destination", 1, func(c *stele.Config) { c.FS = s.disk })
	} else {
		s.destination = w.cluster("destination", 3)
	}
	s.source.Create(readings, stele.TopicConfig{Partitions: 1 + r.Uint32N(3)})
	s.destination.Create(readings, stele.TopicConfig{Partitions: 1 + r.Uint32N(3)})

	s.senders = make([]func(), s.local().Len())
	for i := range s.senders {
		s.startSender(i)
	}
	return s
}

// local returns the site whose nodes run the mirror.
func (s *story) local() *site {
	if s.pulls {
		return s.destination
	}
	return s.source
}

// startSender starts the mirror on a node, in the place of any that ran there. It runs twice, so that each site has rivals.
func (s *story) startSender(i int) {
	if stop := s.senders[i]; stop != nil {
		stop()
	}

	other, call := s.destination, (*Remote).Push
	if s.pulls {
		other, call = s.source, (*Remote).Pull
	}
	remote := other.dial()

	ctx, cancel := context.WithCancel(context.Background())
	node := s.local().Node(i)
	var running sync.WaitGroup
	for range 2 {
		running.Go(func() {
			if err := call(remote, ctx, node, Config{Topic: readings}); ctx.Err() == nil {
				assert.ErrorIs(s, err, stele.ErrClosed)
			}
		})
	}

	s.senders[i] = func() {
		cancel()
		running.Wait()
		remote.Close()
	}
	s.Cleanup(s.senders[i])
}

func (s *story) partitions(of *site) uint32 {
	offsets, err := of.Current().Offsets(of.Ctx, readings)
	require.NoError(s, err)
	return uint32(len(offsets))
}

// write writes some records, and returns at a drawn moment of their journey.
func (s *story) write() {
	for range 1 + s.random.IntN(3) {
		p := s.random.Uint32N(s.partitions(s.source))
		records := make([]stele.Record, 1+s.random.IntN(8))
		for i := range records {
			s.written++
			records[i].Key = fmt.Append(nil, p)
			records[i].Value = fmt.Append(nil, s.written)
			records[i].Headers = []stele.Header{{Key: "padding", Value: noise(s.random.IntN(3000))}}
		}
		s.source.Write(readings, p, records...)
		s.pause(400 * time.Millisecond)
	}
}

func (s *story) pause(upTo time.Duration) { time.Sleep(time.Duration(s.random.Int64N(int64(upTo)))) }

func (s *story) fault() {
	either := []*site{s.source, s.destination}[s.random.IntN(2)]

	switch s.random.IntN(8) {
	case 0, 1:
		s.crash(either, s.random.IntN(either.Len()))

	case 2:
		s.network.SetLink(uplink, offline)
		s.write()
		s.pause(15 * time.Second)
		s.network.SetLink(uplink, thin(1000))

	case 3: // requests take effect, but their responses are lost
		for _, addr := range either.addrs {
			s.network.SetPath(addr, uplink, offline)
		}
		s.write()
		s.pause(15 * time.Second)
		for _, addr := range either.addrs {
			s.network.SetPath(addr, uplink, pipenet.Link{})
		}

	case 4:
		link := thin(64 << s.random.IntN(6))
		link.LoseEvery = 20 * s.random.IntN(2)
		s.network.SetLink(uplink, link)

	case 5:
		s.startSender(s.random.IntN(len(s.senders)))

	case 6:
		either.OK(either.Current().AddPartitions(either.Ctx, readings, s.partitions(either)+1))

	case 7:
		s.rollBackDestination()
	}
}

func (s *story) crash(of *site, i int) {
	of.Kill(i)
	s.pause(5 * time.Second)
	of.Restart(i)
	of.WaitReady()
	if of == s.local() {
		s.startSender(i)
	}
}

// rollBackDestination restarts a destination of one node on a copy of its disk that is some records old.
func (s *story) rollBackDestination() {
	if s.disk == nil {
		return
	}
	saved := s.disk.Image(simfs.Kill)
	s.write()
	s.pause(5 * time.Second)
	s.disk = saved
	s.crash(s.destination, 0)
}

// check compares the records of each partition of the source with those that the destination has from it.
func (s *story) check() {
	s.network.SetLink(uplink, pipenet.Link{})
	virtual.Until(5*time.Minute, time.Second, func() bool { return s.destination.count() >= int64(s.written) })
	time.Sleep(3 * standbyWait) // a rival may still be about to repeat some

	values := func(of *site) map[string][]string {
		byKey := map[string][]string{}
		homes := map[string]uint32{}
		for _, r := range of.Read(readings) {
			key := string(r.Key)
			if home, known := homes[key]; known {
				require.Equal(s, home, r.Partition, "a stream has changed its partition")
			}
			homes[key] = r.Partition
			byKey[key] = append(byKey[key], string(r.Value))
		}
		return byKey
	}
	require.EqualValues(s, s.written, s.source.count())
	require.Equal(s, values(s.source), values(s.destination))
}
