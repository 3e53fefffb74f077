//go:build integration

package mirror

import (
	"context"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// drawFaults returns every kind of fault, in a drawn order.
func (s *story) drawFaults() []func() {
	faults := []func(){
		s.crashAny, s.crashAny, s.cutLink, s.loseResponses, s.narrowLink, s.restartSender,
		s.addPartition, s.addPartitionUnseen, s.expire, s.refuseRecord, s.formCircle,
		func() { s.rollBackIdleDestination(0) },
		func() { s.rollBackIdleDestination(1) },
		s.rollBackDestination, s.restoreDestination, s.restoreSource,
		func() { s.rollBackSource(1) }, // it ends before the mark
		func() { s.rollBackSource(5) }, // it has reused the offsets
	}
	s.random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	return faults
}

func (s *story) either() *site { return []*site{s.source, s.destination}[s.random.IntN(2)] }

func (s *story) crashAny() {
	either := s.either()
	s.crash(either, s.random.IntN(either.Len()))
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

func (s *story) cutLink() {
	s.network.SetLink(uplink, offline)
	s.write()
	s.pause(15 * time.Second)
	s.network.SetLink(uplink, thin(1000))
}

// loseResponses lets requests take effect unnoticed.
func (s *story) loseResponses() {
	addrs := s.either().addrs
	for _, addr := range addrs {
		s.network.SetPath(addr, uplink, offline)
	}
	s.write()
	s.pause(15 * time.Second)
	for _, addr := range addrs {
		s.network.SetPath(addr, uplink, pipenet.Link{})
	}
}

func (s *story) narrowLink() {
	link := thin(64 << s.random.IntN(6))
	link.LoseEvery = 20 * s.random.IntN(2)
	s.network.SetLink(uplink, link)
}

func (s *story) restartSender() { s.startSender(s.random.IntN(len(s.senders))) }

func (s *story) grow(of *site) {
	of.OK(of.Current().AddPartitions(of.Ctx, readings, s.partitions(of)+1))
}

func (s *story) addPartition() { s.grow(s.either()) }

func (s *story) addPartitionUnseen() {
	s.stopSenders()
	s.grow(s.source)
	s.writeTo(s.partitions(s.source)-1, 2)
	s.startSenders()
}

// writeJunk writes records to partition 0 that must not arrive.
func (s *story) writeJunk(n int) { s.source.put(strings.Repeat("junk ", n)) }

// emptySource deletes all records of partition 0.
func (s *story) emptySource() {
	offsets, err := s.source.Current().Offsets(s.source.Ctx, readings)
	require.NoError(s, err)
	s.source.deleteBefore(offsets[0].End)
}

func (s *story) expire() {
	s.settle()
	s.stopSenders()

	n := 1 + s.random.IntN(5)
	s.writeJunk(n)
	s.emptySource()
	s.lost += n
	s.startSenders()
}

func (s *story) refuseRecord() {
	s.settle()
	s.source.Write(readings, 0, stele.Record{Value: noise(2 * largestRecord)})
	s.expectStop("the record at offset")

	s.emptySource()
	s.lost++
	s.writeTo(0, 1)
	s.settle()
}

// expectStop waits for the problem of a mirror that has stopped.
func (s *story) expectStop(text string) {
	s.local().expectRefusal(text)
	require.EqualValues(s, s.written, s.destination.count())
}

// formCircle pushes the destination back to the source for a while.
func (s *story) formCircle() {
	s.settle()
	before := s.source.count()

	// The records from before a restore came from another topic than the present one, and may return.
	if s.restored {
		return
	}
	remote := s.source.dial()
	defer remote.Close()
	ctx, cancel := context.WithTimeout(s.destination.Ctx, 5*time.Second)
	defer cancel()

	require.ErrorIs(s, remote.Push(ctx, s.destination.Current(), Config{Topic: readings}), context.DeadlineExceeded)
	require.Equal(s, before, s.source.count())
}

// bootOn restarts a site of one node on another disk.
func (s *story) bootOn(of *site, disk *simfs.FS) {
	s.disks[of].FS = disk
	s.crash(of, 0)
}

// rollBackDestination restarts a destination of one node on a copy of its disk that is some records old.
func (s *story) rollBackDestination() {
	if disk := s.disks[s.destination]; disk != nil {
		saved := disk.Image(simfs.Kill)
		s.write()
		s.pause(5 * time.Second)
		s.bootOn(s.destination, saved)
	}
}

// rollBackIdleDestination is like rollBackDestination, but no call of the senders fails. So many records follow.
func (s *story) rollBackIdleDestination(more int) {
	disk := s.disks[s.destination]
	if disk == nil {
		return
	}
	s.settle()
	saved := disk.Image(simfs.Kill)
	s.writeTo(0, 2)
	s.settle()
	time.Sleep(3 * standbyWait)

	s.bootOn(s.destination, saved)
	time.Sleep(10 * time.Second)
	if more > 0 {
		s.writeTo(0, more)
		require.Less(s, s.destination.drain(s.written), time.Minute, "a rejected request shows the loss at once")
	}
	s.settle()
}

func (s *story) restoreDestination() {
	file := s.destination.backUp()
	s.write()
	s.pause(5 * time.Second)
	s.destination.replaceWith(file)
}

// rollBackSource runs a source of one node on an older disk for a while, which gets so many records.
func (s *story) rollBackSource(junk int) {
	disk := s.disks[s.source]
	if disk == nil {
		return
	}
	older := disk.Image(simfs.Kill)
	s.writeTo(0, 3)
	s.settle()
	time.Sleep(3 * standbyWait)
	right := disk.Image(simfs.Kill)

	s.bootOn(s.source, older)
	s.writeJunk(junk)
	if s.pulls && junk <= 3 {
		time.Sleep(idleCheck) // a running sender that gets no record notices only then
	}
	s.expectStop("the source lacks")

	// The record that shows the difference is removed, and a new process knows only what the destination has stored.
	s.stopSenders()
	s.writeJunk(5)
	s.emptySource()
	s.writeJunk(1)
	s.startSenders()
	s.expectStop("the source lacks")

	// The right disk must show its record before a later fault removes that too.
	s.bootOn(s.source, right)
	s.writeTo(0, 1)
	s.settle()

	// Until the destination has heard that the stop is over, it would rightly copy a restored source again.
	runs := func() bool { return s.destination.sources()[0].Stopped == "" }
	require.True(s, virtual.Until(reportRetry+watchEvery, watchEvery, runs), "the destination still lists the source as stopped")
}

func (s *story) restoreSource() {
	s.settle()
	time.Sleep(3 * standbyWait)
	s.restored = true

	if s.random.IntN(2) == 0 {
		file := s.source.backUp()
		s.writeTo(0, 3)
		s.settle()
		s.source.replaceWith(file)
		return
	}

	s.stopSenders()
	s.write()
	s.source.replaceWith(s.source.backUp())
	s.write()
	s.startSenders()
}

// reimageSource runs a source of one node on an older disk, and then restores it from a backup of the previous disk, which
// has unsent records. The destination may forget the source in between, and may be restored from before or after that.
func (s *story) reimageSource() {
	disk := s.disks[s.source]
	if disk == nil {
		return
	}

	// Both disks begin without records, so that none is rightly copied twice.
	s.stopSenders()
	offsets, err := s.source.Current().Offsets(s.source.Ctx, readings)
	require.NoError(s, err)
	for p, o := range offsets {
		partition := stele.TopicPartition{Topic: readings, Partition: uint32(p)}
		require.NoError(s, s.source.Current().DeleteRecords(s.source.Ctx, partition, o.End))
	}
	image := disk.Image(simfs.Kill)
	beforeForgetting := s.destination.backUp()

	unsent := 1 + s.random.IntN(5)
	s.history = "previous disk "
	s.writeTo(0, unsent)
	previous := s.source.backUp()

	s.bootOn(s.source, image)
	s.stopSenders()
	if s.random.IntN(3) > 0 {
		s.destination.forgetAs(s.source.name, s.source)
	}
	s.history = "older disk "
	s.writeTo(0, 4)
	s.startSenders()
	s.destination.awaitCount(int64(s.written - unsent))

	switch s.random.IntN(3) {
	case 0:
		s.destination.replaceWith(beforeForgetting)
	case 1:
		s.destination.replaceWith(s.destination.backUp())
	}
	s.destination.awaitCount(int64(s.written - unsent))

	s.history = "previous disk "
	s.source.replaceWith(previous)
}
