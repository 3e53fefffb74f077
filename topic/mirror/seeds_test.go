//go:build integration

package mirror

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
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
	seeds     = flag.Int("seeds", longtest.Sizes(2, 6, 200), "number of seeds")
	firstSeed = flag.Int("seeds.from", 1, "first seed")
)

// largestRecord is the limit of the destination, in bytes.
const largestRecord = 8 << 10

// A story is a source and a destination with several senders, which suffer drawn faults while the source is written.
type story struct {
	*world
	random              *rand.Rand
	source, destination *site
	pulls               bool
	disks               map[*site]*replaceable // of the sites that have one node

	senders  []func() // stops the sender on each node of the site that runs them
	written  int
	restored bool // the source has been restored
	// history begins the keys of records. It changes where they may go to another partition of the destination.
	history string

	want map[string][]string // the values that the destination must get from each partition of the source
	lost int                 // how many others it must be told of
}

func TestDrawnFaultsCauseNoGapRepeatOrReordering(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			run(t, func(w *world) {
				s := newStory(w, uint64(seed))
				for _, fault := range s.drawFaults() {
					s.write()
					fault()
					s.write()
				}
				require.Equal(s, s.lost, s.check(), "records that were counted as lost")

				// This comes last, because a source that is copied again counts its removed records as lost again.
				s.reimageSource()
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
		pulls:  seed%2 == 0,
		disks:  map[*site]*replaceable{},
		want:   map[string][]string{},
	}

	s.source = s.newSite("source")
	s.destination = s.newSite("destination")
	s.source.Create(readings, stele.TopicConfig{Partitions: 1 + r.Uint32N(3)})
	s.destination.Create(readings, stele.TopicConfig{Partitions: 1 + r.Uint32N(3), MaxRecordBytes: largestRecord})

	s.senders = make([]func(), s.local().Len())
	s.startSenders()
	return s
}

// newSite starts a cluster of three nodes, or of one whose disk can be replaced.
func (s *story) newSite(name string) *site {
	if s.random.IntN(3) == 0 {
		return s.cluster(name, 3)
	}

	disk := &replaceable{simfs.New(s.random.Uint64())}
	site := s.cluster(name, 1, func(c *stele.Config) { c.FS = disk.FS })
	s.disks[site] = disk
	return site
}

// A replaceable has the disk on which a node starts next.
type replaceable struct{ *simfs.FS }

func (s *story) startSenders() {
	for i := range s.senders {
		s.startSender(i)
	}
}

func (s *story) stopSenders() {
	for _, stop := range s.senders {
		stop()
	}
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
		s.writeTo(s.random.Uint32N(s.partitions(s.source)), 1+s.random.IntN(8))
		s.pause(400 * time.Millisecond)
	}
}

// writeTo writes records that must arrive.
func (s *story) writeTo(p uint32, n int) {
	records := make([]stele.Record, n)
	key := fmt.Sprint(s.history, p)
	for i := range records {
		s.written++
		records[i].Key = []byte(key)
		records[i].Value = fmt.Append(nil, s.written)
		records[i].Headers = []stele.Header{{Key: "padding", Value: noise(s.random.IntN(3000))}}
		s.want[key] = append(s.want[key], string(records[i].Value))
	}
	s.source.Write(readings, p, records...)
}

// settle waits until the destination has all records.
func (s *story) settle() {
	s.network.SetLink(uplink, pipenet.Link{})
	virtual.Until(idleCheck+time.Minute, time.Second, func() bool { return s.destination.count() >= int64(s.written) })
	require.EqualValues(s, s.written, s.destination.count())
}

func (s *story) pause(upTo time.Duration) { time.Sleep(time.Duration(s.random.Int64N(int64(upTo)))) }

// check compares what was written to each partition of the source with what the destination has from it. It
// returns how many records the destination was told to be lost.
func (s *story) check() (lost int) {
	// Only a later record tells of a loss.
	for p := range s.partitions(s.source) {
		s.writeTo(p, 1)
	}
	s.settle()
	time.Sleep(3 * standbyWait) // a rival may still be about to repeat some

	got := map[string][]string{}
	homes := map[string]uint32{}
	for _, r := range s.destination.Read(readings) {
		key := string(r.Key)
		if home, known := homes[key]; known {
			require.Equal(s, home, r.Partition, "a stream has changed its partition")
		}
		homes[key] = r.Partition
		got[key] = append(got[key], string(r.Value))

		n, _ := strconv.Atoi(header(r, headerLost)) // 0 without the header
		lost += n
	}
	require.Equal(s, s.want, got)
	return lost
}
