package retention

import (
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Erasure adds an age to the triggers of the cleanup that exists anyway. Each part acts at least once per step:
//
//	history      a key-value store drops changes that are one to two steps old     store/kvstate
//	store logs   two snapshots in new segments replace commands older than a step  store/rsm
//	compaction   a pass covers new and expired records                             machine/compact
//	segments     none spans more than a step, and those without records go         here
//	database     every table of the stores is rewritten                            store/pebblestore
//	ingress      undelivered items move to a new file                              deliver/spool
//	journal      its files are replaced                                            here
//
// The longest chain takes four steps: two for the history, one for the snapshots that have copied it, and one for
// the journal that has carried those. Each part goes by append times or a stored time, or runs at every start, so
// restarts put nothing off. A state machine of the host has no history, and takes up to a step for each snapshot.
const (
	// ErasureSteps is the number of steps in Config.EraseWithin.
	ErasureSteps = 6
	// auditEvery is how often a leader looks for such data.
	auditEvery = 10 * time.Minute
)

// eraseDue returns the entries that free the segments of a partition within a step.
func (rt *Retainer) eraseDue(part Partition, config metastore.TopicConfig) (entries [][]byte, err error) {
	log := part.Replica().Group.Log()
	if _, survivors := part.Compaction(); survivors || config.Compact {
		return nil, nil // a pass replaces all segments
	}
	if config.Retention.Age == 0 && part.Start() == 0 && log.NextOffset() > 0 {
		return nil, nil // it keeps all records
	}

	age, err := part.PayloadAge()
	if age >= rt.ErasureStep {
		entries = append(entries, part.RollEntry())
	}

	// Ordinary retention trims only if that removes a record. Segments
	// without any can still hold commands with users' data.
	segments, listErr := log.Segments()
	if n := segmentsBelow(segments, part.Start()); n > 0 && expiredSegments(segments, part.Start()) == 0 {
		var start storage.LogStart
		if start, listErr = log.SegmentStart(segments[n]); listErr == nil {
			entries = append(entries, part.LogStartEntry(start))
		}
	}
	return entries, errors.Join(err, listErr)
}

// audit notes in the replica whether its log has data that should have been erased.
func (rt *Retainer) audit(part Partition, t *metastore.Topic) {
	r := part.Replica()
	late := ext.LateErasureSteps * rt.ErasureStep
	var why string
	check := func(limit time.Duration, what string, age time.Duration, err error) {
		if err == nil && age > limit { // the scrubber reports a log that cannot be read
			why = fmt.Sprintf("partition %d still has %s from %s ago", r.Partition, what, units.FormatDuration(age.Round(time.Minute)))
		}
	}

	if reserved.HoldsMachine(t) && r.Partition == 0 {
		age, err := part.CommandAge()
		check(late, "commands", age, err)
	}

	if keep := t.Config.Retention.Age; keep > 0 {
		first := r.Group.Log().StartOffset()
		if _, survivors := part.Compaction(); survivors {
			first = part.Start()
		}
		age, err := part.RecordAge(first)
		check(keep+late, "records", age, err)
	}

	if t.Config.Compact {
		age, err := part.UncompactedAge()
		check(t.Config.MinCompactionLag+late, "uncompacted records", age, err)
	}

	if why == "" {
		r.Unerased.Store(nil)
	} else {
		r.Unerased.Store(&why)
	}
}

// EraseJournal replaces the journal's files now and after every step, until the node closes.
func EraseJournal(env *local.Env, step time.Duration) {
	late := env.Problems.Track(problem.ErasureLate)
	defer late.End()
	for env.Life.Err() == nil { // this also handles the ignored errors of Sleep
		env.Store.RetireJournal()
		var pause time.Duration
		for waited := pause; env.Store.JournalRetiring() && env.Life.Err() == nil; waited += pause {
			if waited > step {
				late.Fail(problem.Subject{}, errors.New("the journal's old files cannot be removed, because checkpoints fail"))
			}
			env.Host.CutJournal()
			pause = backoff.Next(pause, freeAfter, freeEvery)
			_ = clock.Sleep(env.Life, pause, nil)
		}
		late.End()
		_ = clock.Sleep(env.Life, step, nil)
	}
}
