package repair

import (
	"errors"
	"io"
	"io/fs"
	"math"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/storage"
)

// A round of a large node takes longer than the time between its deploys, so the scrubber saves how
// far it is. It saves the digests too, which are its votes when other replicas compare theirs.
//
// The file is only a hint: without it, a start begins a new round.

const (
	roundFile = "SCRUB"
	// saveEvery bounds the work that a restart repeats, besides the current segment.
	saveEvery = time.Minute
	// finished is the position of a log that needs no more work in this round.
	finished = storage.Index(math.MaxUint64)
)

// A savedRound is the progress of the current or last round.
type savedRound struct {
	epoch uint64 // a forced recovery can give entries other contents
	began time.Time
	logs  map[storage.ReplicaID]savedLog
}

type savedLog struct {
	resets uint64        // a copy replaces the files that were verified
	next   storage.Index // where verification continues
	sums   []storage.SegmentSum
}

// earlierRound holds what the last process saved, until the replicas take it over.
type earlierRound struct {
	sync.Mutex
	savedRound
}

// loadRound reads the saved round, and returns when it began. That is zero if there is none.
func (rp *Repairer) loadRound() time.Time {
	disk := rp.Env.Store.Internals().FS
	saved, err := readRound(disk, disk.PathJoin(rp.Env.Store.Dir(), roundFile))
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			rp.Env.Logger.Warn("cannot read the progress of the scrub; starting a new round", zap.Error(err))
		}
		return time.Time{}
	}

	rp.earlier.Lock()
	defer rp.earlier.Unlock()
	rp.earlier.savedRound = saved
	return saved.began
}

// restore gives r its saved digests, once, and returns where its verification continues.
func (rp *Repairer) restore(r *local.Replica) storage.Index {
	e := &rp.earlier
	e.Lock()
	defer e.Unlock()

	log, ok := e.logs[r.ID]
	if !ok || log.resets != uint64(r.Group.Log().Position().Reset) || e.epoch != rp.Env.Meta.Epoch() {
		return 0
	}

	for _, sum := range log.sums {
		r.Sums.Note(sum)
	}
	log.sums = nil
	e.logs[r.ID] = log
	return log.next
}

// saveIfDue saves progress every saveEvery during a round, and at once between rounds.
func (s *scrubber) saveIfDue() {
	now := s.Env.Clock.Now()
	inRound := s.r != nil
	if !s.unsaved || !s.started || (inRound && now.Sub(s.saved).Abs() < saveEvery) {
		return
	}
	s.unsaved = false
	s.saved = now

	// A node that is closing no longer lists its replicas.
	round := s.progress()
	if s.Env.Life.Err() != nil {
		return
	}

	disk := s.Env.Store.Internals().FS
	if err := writeRound(disk, disk.PathJoin(s.Env.Store.Dir(), roundFile), round); err != nil {
		s.Env.Logger.Warn("cannot save the progress of the scrub; a restart will repeat it", zap.Error(err))
	}
}

func (s *scrubber) progress() savedRound {
	round := savedRound{
		epoch: s.Env.Meta.Epoch(),
		began: s.began,
		logs:  map[storage.ReplicaID]savedLog{},
	}

	for _, r := range s.Env.Replicas.All() {
		at := r.Group.Log().Position()
		log := savedLog{resets: uint64(at.Reset), sums: r.Sums.From(0, at.StartIndex)}

		// Known corruption is only in memory, so the next process must find it again.
		intact := r.Damage.Load() == nil && s.pending[r] == nil
		if intact {
			log.next = storage.Index(r.Scrubbed.Load())
		}
		round.logs[r.ID] = log
	}
	return round
}

func readRound(disk vfs.FS, path string) (savedRound, error) {
	f, err := disk.Open(path)
	if err != nil {
		return savedRound{}, err
	}
	defer f.Close()

	b, err := io.ReadAll(f)
	if err != nil {
		return savedRound{}, err
	}
	return decodeRound(b)
}

// writeRound replaces the file. After a power loss, the earlier one may be back.
func writeRound(disk vfs.FS, path string, round savedRound) error {
	f, err := disk.Create(path+".tmp", vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}

	_, err = f.Write(round.encode())
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return disk.Rename(path+".tmp", path)
}
