//go:build integration

package fleet

import (
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/topic/kv"
)

const (
	// shortGrace is the default of Kubernetes.
	shortGrace = 30 * time.Second
	// copyRate lets a partition of bulkBytes take longer than shortGrace.
	copyRate   = 4 << 10
	bulkBytes  = 160 << 10
	bulkRecord = 8 << 10
)

func slowCopies(cfg *stele.Config) {
	slowTicks(cfg)
	cfg.CopyRate = copyRate
}

func noise(bytes int) []byte {
	value := make([]byte, bytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	return value
}

// fill creates the topic "bulk" with that many bytes in each partition. It returns a function that
// checks that they can be read.
func (f *fleet) fill(partitions uint32, bytes int) (verify func()) {
	on := feature.On(f, f.first())
	on.Create("bulk", stele.TopicConfig{Partitions: partitions})
	for p := range partitions {
		for range bytes / bulkRecord {
			on.Write("bulk", p, stele.Record{Value: noise(bulkRecord)})
		}
	}

	return func() {
		f.Helper()
		f.requireWritable("bulk")
		isProbe := func(r stele.TopicRecord) bool { return len(r.Value) != bulkRecord }
		require.Equal(f, int(partitions)*(bytes/bulkRecord), len(slices.DeleteFunc(feature.On(f, f.first()).Read("bulk"), isProbe)))
	}
}

// requireWritable fails unless the metadata and every partition of the topic take a write.
func (f *fleet) requireWritable(topic string) {
	f.Helper()
	ctx := f.within(time.Minute)
	write := func() error {
		t, err := f.first().DescribeTopic(ctx, topic)
		if err != nil {
			return err
		}
		p, err := f.first().NewProducer(stele.ProducerConfig{})
		if err != nil {
			return err
		}
		defer p.Close(ctx)

		for i := range t.Partitions {
			if _, err := p.ProduceTo(ctx, topic, uint32(i), record(fmt.Sprint("probe", rand.Uint64()))); err != nil {
				return err
			}
		}
		return nil
	}

	var err error
	virtual.Until(shortGrace, time.Second, func() bool { err = write(); return err == nil }) // for elections
	require.NoError(f, err)
}

// problem returns the listed problem with a code, or the zero value.
func (f *fleet) problem(code string) stele.Problem {
	all, err := f.first().Problems(f.Context())
	require.NoError(f, err)
	for _, p := range all {
		if p.Code == code {
			return p
		}
	}
	return stele.Problem{}
}

func (f *fleet) replicasOn(m *machine) uint64 { return f.replicasOf(f.member(m).Node) }

func TestARolloutPacesItself(t *testing.T) {
	for _, period := range []time.Duration{0, shortGrace}[:longtest.Sizes(0, 1, 2)] {
		run(t, options{size: 3, disposable: true, configure: slowCopies}, func(f *fleet) {
			verify := f.fill(3, bulkBytes)
			for _, old := range f.all() {
				f.waitInSync(f.launch(1)...)
				f.evict(old, 8*time.Second, period) // the signal comes after the next machine has joined
			}

			f.evictions.Wait()
			verify()
		})
	}
}

func TestANewNodeDoesNotCountOnAStoppingOne(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowCopies}, func(f *fleet) {
		f.fill(1, bulkBytes)
		old := f.all()
		old[2].node().Internals().AnnounceStop() // its application has yet to finish

		plan, err := f.first().PlanStop(f.within(time.Minute), old[1].name)
		require.NoError(f, err)
		require.False(f, plan.Safe())

		f.waitInSync(f.launch(1)...)
		require.Zero(f, f.replicasOn(old[2]))
		require.Equal(f, stele.SeatLearner, f.member(old[2]).Seat)
		require.NoError(f, feature.ErrOf(old[2].node().Accept(f.within(time.Minute), "bulk", record("a"))), "it still serves")
	})
}

func TestAStopThatCannotFinishMovesWhatItCan(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 5, disposable: true, configure: slowTicks}, func(f *fleet) {
		feature.On(f, f.first()).Create("wide", stele.TopicConfig{Replicas: 5})
		verify := f.fill(10, bulkRecord)

		stopping := f.all()[3:]
		for _, err := range f.stop(shortGrace, stopping...) {
			require.ErrorContains(f, err, `topic "wide" has 5 replicas`)
		}
		f.terminate(stopping...)
		verify()
	})
}

func TestZonesRebootOneAfterTheOther(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 6, zones: threeZones, disposable: true, configure: slowCopies}, func(f *fleet) {
		verify := f.fill(4, bulkBytes/2)
		for _, zone := range threeZones[:longtest.Sizes(1, 1, 3)] {
			down := f.in(zone)
			f.crash(down...)
			verify()
			f.until(5*time.Minute, "the zone is rebuilt", func() bool { return f.replicasOn(down[0])+f.replicasOn(down[1]) == 0 })

			f.start(down...)
			f.waitInSync(down...)
		}

		f.crash(f.in("b")...)
		verify()
	})
}

func TestACrashingReleaseTakesNothingWithIt(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		verify := f.fill(8, bulkRecord)
		virtual.Sleep(time.Minute)

		bad := f.launch(3)
		f.waitInSync(bad...)
		for _, m := range bad {
			require.Zero(f, f.replicasOn(m))
			require.Equal(f, stele.SeatLearner, f.member(m).Seat)
		}
		feature.On(f, bad[0].node()).Create("declared", stele.TopicConfig{Partitions: 4})

		f.terminate(bad...)
		verify()
		f.requireWritable("declared")
	})
}

func TestProbationEndsAfterHalfAnHourWithoutAnOutage(t *testing.T) {
	longtest.Skip(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		f.create("orders")
		added := f.launch(2)
		virtual.Sleep(3 * time.Minute)
		f.split(added[1])
		virtual.Sleep(time.Minute)
		f.net.HealAll()

		virtual.Sleep(25 * time.Minute)
		require.Zero(f, f.replicasOn(added[0]))
		virtual.Sleep(3 * time.Minute)
		require.NotZero(f, f.replicasOn(added[0]))
		require.Equal(f, stele.SeatVoter, f.member(added[0]).Seat)

		require.Zero(f, f.replicasOn(added[1]))
		f.until(3*time.Minute, "the other has stayed up too", func() bool { return f.replicasOn(added[1]) > 0 })
	})
}

func TestMajoritiesMoveToFixedNodesAndStayThere(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		verify := f.fill(8, bulkRecord)
		disposable := f.all()

		f.disposable = false
		f.waitInSync(f.launch(3)...)
		virtual.Sleep(longtest.Sizes(0, time.Minute, 32*time.Minute))
		f.create("orders")

		f.terminate(disposable...)
		verify()
		f.requireWritable("orders")
	})
}

func TestNothingIsHandedBackToANodeThatKeepsFailing(t *testing.T) {
	longtest.Skip(t)
	soon := func(cfg *stele.Config) {
		slowTicks(cfg)
		cfg.RebuildAfter = 20 * time.Second
	}

	for name, c := range map[string]struct {
		options
		handedBack int // a single failure costs neither a fixed node its share, nor a zone its copies
	}{
		"disposable":        {options{size: 4, disposable: true, configure: soon}, 0},
		"fixed":             {options{size: 4, configure: soon}, 1},
		"alone in its zone": {options{size: 4, zones: threeZones, disposable: true, configure: soon}, 1},
	} {
		run(t, c.options, func(f *fleet) {
			f.create("orders")
			m := f.all()[2]
			handedBack := 0
			for range 8 {
				f.crash(m)
				virtual.Sleep(80 * time.Second)
				require.Zero(f, f.replicasOn(m), name)

				f.start(m)
				if virtual.Until(40*time.Second, 10*time.Second, func() bool { return f.replicasOn(m) > 0 }) {
					handedBack++
				}
			}
			require.Equal(f, c.handedBack, handedBack, name)
		})
	}
}

// slowStores makes a machine take a minute to open each store.
func slowStores(cfg *stele.Config) {
	slowTicks(cfg)
	cfg.DiskStallTimeout = 2 * time.Minute // the delay stands for a large store, and not for a bad disk
	cfg.FS.(*simfs.FS).SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpMkdir && strings.Contains(op.Path, "/state/") && !strings.Contains(op.Path, "/shared") {
			testcluster.SleepIn(context.Background(), time.Minute)
		}
		return nil
	})
}

func TestAStoreServesWhileAllOfItsNodesAreReplaced(t *testing.T) {
	longtest.SkipSlow(t)
	for _, disposable := range []bool{true, false} {
		run(t, options{size: 3, disposable: disposable, configure: slowTicks}, func(f *fleet) {
			ctx := f.within(10 * time.Minute)
			require.NoError(f, put(ctx, f.first(), "a"))
			old := f.all()

			f.configure = slowStores
			added := f.launch(3)
			f.waitInSync(added...)
			store, err := kv.Open(ctx, added[0].node(), "keys", kv.Config{})
			require.NoError(f, err)

			for _, m := range old {
				if disposable {
					f.evict(m, 0, 5*time.Minute)
					continue
				}
				_, err := added[0].node().Decommission(ctx, m.name, stele.DecommissionOptions{})
				require.NoError(f, err)
			}

			f.until(5*time.Minute, "the old nodes have left", func() bool {
				_, err := store.Get(f.within(10*time.Second), "a")
				require.NoError(f, err)
				return len(added[0].node().Members()) == 3
			})
		})
	}
}

func TestANodeIsInSyncOnlyWithItsStores(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		require.NoError(f, put(f.within(time.Minute), f.first(), "a"))

		f.configure = slowStores
		f.waitInSync(f.launch(1)...)
		f.retire(f.all()[0])

		next := f.launch(1)[0]
		require.ErrorContains(f, next.node().WaitInSync(f.within(20*time.Second)), "m4 is still loading the store _stele.kv.keys")
		f.waitInSync(next)
	})
}

const reserve = 1 << 20

func smallReserve(cfg *stele.Config) {
	slowTicks(cfg)
	cfg.DiskReserve = reserve
}

// leave sizes a machine's disk so that this many bytes are free above the reserve.
func (f *fleet) leave(m *machine, bytes int64) {
	require.NoError(f, m.node().WaitReady(f.within(time.Minute)))
	virtual.Sleep(2 * time.Second) // for the ballast

	m.disk.SetSize(1 << 30)
	usage, err := m.disk.GetDiskUsage("")
	require.NoError(f, err)
	disk := m.node().Status().Disk
	m.disk.SetSize(int64(usage.UsedBytes) - disk.Ballast + disk.Reserve + bytes)
}

// addAdvisedSpace enlarges the disks as the problem says.
func (f *fleet) addAdvisedSpace() {
	advised := regexp.MustCompile(`(\d+ ?MiB) to (m\d+)`).FindAllStringSubmatch(f.problem("no_room_for_copies").Detail, -1)
	require.NotEmpty(f, advised)

	for _, match := range advised {
		bytes, err := units.ParseBytes(match[1])
		require.NoError(f, err)

		all := f.all()
		disk := all[slices.IndexFunc(all, func(m *machine) bool { return m.name == match[2] })].disk
		usage, err := disk.GetDiskUsage("")
		require.NoError(f, err)
		disk.SetSize(int64(usage.TotalBytes) + bytes)
	}
}

func TestARolloutHaltsAtDisksThatAreTooSmall(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: smallReserve}, func(f *fleet) {
		verify := f.fill(6, 512<<10)
		added := f.launch(2)
		for _, m := range added {
			f.leave(m, 1<<20)
		}

		f.waitInSync(added[0])
		f.evict(f.all()[0], 0, shortGrace)
		err := added[1].node().WaitInSync(f.within(2 * time.Minute))
		require.ErrorIs(f, err, context.DeadlineExceeded)
		require.ErrorContains(f, err, "no disk has room")
		verify()

		// A node that has passed before is needed back in service.
		f.crash(added[0])
		f.start(added[0])
		f.waitInSync(added[0])

		f.addAdvisedSpace()
		f.waitInSync(added[1])
		require.NoError(f, f.checkCopies())
	})
}

func TestARebuildLeavesRoomForWrites(t *testing.T) {
	longtest.Skip(t)
	run(t, options{size: 6, zones: threeZones, disposable: true, configure: smallReserve}, func(f *fleet) {
		const partition = 512 << 10
		verify := f.fill(12, partition)
		for _, m := range f.all() {
			f.leave(m, int64(f.replicasOn(m))*partition*3/7) // 70% full
		}

		down := f.in("c")
		f.terminate(down...)
		virtual.Sleep(2 * time.Minute)
		require.Zero(f, f.problem("disk_full"))
		verify()

		f.addAdvisedSpace()
		f.until(2*time.Minute, "all is rebuilt", func() bool { return f.replicasOn(down[0])+f.replicasOn(down[1]) == 0 })
		require.Zero(f, f.problem("no_room_for_copies"))
	})
}

// One new disk has room for a store's logs but not for its database. On another, the store takes longer to
// load than a move may go without progress.
func TestALargeStoreMovesWithItsDatabase(t *testing.T) {
	longtest.Skip(t)
	smallMemtables := func(cfg *stele.Config) {
		smallReserve(cfg)
		cfg.MemoryBytes = 128 << 20
		cfg.NoRebalance = true
		cfg.DiskStallTimeout = 2 * time.Minute // the delays stand for a large store
	}

	run(t, options{size: 3, configure: smallMemtables}, func(f *fleet) {
		const size, value = 40 << 20, 64 << 10
		ctx := f.within(time.Hour)
		store, err := kv.Open(ctx, f.first(), "keys", kv.Config{})
		require.NoError(f, err)
		for i, values := 0, noise(size); i < size; i += value {
			require.NoError(f, feature.ErrOf(store.Put(ctx, fmt.Sprint(i), values[i:i+value])))
		}
		virtual.Sleep(time.Minute)

		var logs int64
		for _, p := range f.first().Status().Partitions {
			logs += p.LogBytes
		}
		added := f.launch(1)[0]
		f.leave(added, logs*10/9+size/4)

		old := f.all()[2]
		leaving, err := f.first().Decommission(ctx, old.name, stele.DecommissionOptions{})
		require.NoError(f, err)
		f.until(time.Minute, "the lack of room is listed", func() bool { return f.problem("no_room_for_copies").Code != "" })
		require.NoError(f, leaving.Cancel(ctx))
		virtual.Sleep(time.Minute)

		slow := f.launch(1)[0]
		slow.disk.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/state/") && strings.HasSuffix(op.Path, ".sst") {
				testcluster.SleepIn(f.Context(), 10*time.Second)
			}
			return nil
		})
		f.waitInSync(slow)

		began := time.Now()
		require.NoError(f, f.first().MoveReplica(ctx, stele.TopicPartition{Topic: "_stele.kv.keys"}, f.all()[1].name, slow.name))
		f.until(30*time.Minute, "the move ends", func() bool { return len(f.first().Internals().Meta.Moves()) == 0 })
		slow.disk.SetHook(nil)
		require.NotZero(f, f.replicasOn(slow), "the move was canceled")
		require.Greater(f, time.Since(began), 3*time.Minute, "the load is too quick to tell")
	})
}
