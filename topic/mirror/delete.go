package mirror

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// deleteEvery is how often Config.DeleteDelivered acts. Each deletion is a synced write.
const deleteEvery = time.Minute

var errCompacted = raftlog.Refused(errors.New("Config.DeleteDelivered would empty a compacted topic"))

// A deletion follows the start of a stream's partition.
type deletion struct {
	done storage.Offset
	// target stays until it is reached. A queue that is always a little behind would otherwise hold up every deletion.
	target storage.Offset
}

// deleteDelivered deletes the records of the source that the destination has, until ctx ends.
func (j *job) deleteDelivered(ctx context.Context) error {
	failures := j.newFailures()
	defer failures.end()

	deletions := map[*stream]deletion{}
	for pause := watchEvery; clock.Sleep(ctx, pause, nil) == nil; {
		var failure error
		for _, s := range j.currentStreams() {
			d := deletions[s]
			if d.target == d.done {
				d.target = max(d.done, storage.Offset(s.delivered.Load()))
			}
			if d.target == d.done {
				continue
			}

			// Until the first deletion, it looks more often, because a full disk may be waiting for it.
			pause = deleteEvery
			if err := s.deleteBefore(ctx, d.target); err != nil {
				failure = fmt.Errorf("partition %d: delete the delivered records: %w", s.identity.Source.Index, err)
			} else {
				d.done = d.target
			}
			deletions[s] = d
		}

		if failure == nil {
			failures.end()
		} else {
			failures.pauseAfter(ctx, failure)
		}
	}
	return ctx.Err()
}

// deleteBefore deletes records of the stream's partition. It names the topic by its incarnation, because another topic
// may have taken the name.
func (s *stream) deleteBefore(ctx context.Context, offset storage.Offset) error {
	source, err := s.from.current()
	if err != nil {
		return err
	}
	if source.Config.Compact {
		return errCompacted
	}

	ctx, cancel := netaddr.CancelStalled(ctx, callWait)
	defer cancel()
	return s.from.loader.Trim(ctx, s.identity.Source, offset)
}
