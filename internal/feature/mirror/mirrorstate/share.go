package mirrorstate

import (
	"context"
	"fmt"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/raftlog"
)

// A user who may only mirror under its own name could invent sources until the topic has no room for the streams of others. The
// leader does not learn the user, but it knows that such a user can make only signed requests. So a signed open adds no
// stream to a name that has its share, and the sender then tries an unsigned one, for which it needs the right to write.
//
// The limit is applied with the log entry, because requests are concurrent. That command needs cluster version 11:
//
//	version (1) | 7 (signed) | source | partition | an open command

// StreamsPerName is the share of a name. A device gets new streams each time that it is wiped.
const StreamsPerName = 256

// hasRoomFor reports whether a name has less than its share.
func (s *State) hasRoomFor(name string) bool {
	count := 0
	for _, stream := range s.streams {
		if stream.Name == name {
			count++
		}
	}
	return count < StreamsPerName
}

// applySigned applies a signed open. d is after the command's kind.
func (s *State) applySigned(d *codec.Decoder, now int64) error {
	sender := readIdentity(d)
	d.Version(version)
	if op := d.Byte(); op != opOpen {
		d.Failf("signed command %d", op)
	}
	among := uint32(d.UvarintMax(maxPartitions))
	streams := readStreams(d)

	if err := d.End(); err != nil || !s.hasRoomFor(sender.Name) {
		return err
	}
	return s.open(streams, among, now)
}

// proposeOpen commits an open request. If a sender has signed it, the streams may stay closed.
func proposeOpen(ctx context.Context, l ext.Leader, sender Stream, request []byte) error {
	if sender.Name != "" {
		request = sign(sender, request)

		// The log entry decides. This check only keeps one that would change nothing out of the log.
		var room bool
		l.View(func(m ext.Machine) { room = m.(*State).hasRoomFor(sender.Name) })
		if !room {
			return nil
		}
	}

	_, err := l.Propose(ctx, request)
	return err
}

// openBeyondShare repeats without a signature an open request that has left its stream closed.
func (r Remote) openBeyondShare(ctx context.Context, s Stream, among uint32) (Reply, error) {
	r.Sender = Stream{}
	reply, err := r.Open(ctx, s, among)
	if permit.IsDenial(err) {
		err = raftlog.Refused(fmt.Errorf("mirror: the topic already has %d source partitions under the name %q, which is the limit "+
			"for a user who may only mirror: remove its earlier sources with `stele mirror forget`", StreamsPerName, s.Name))
	}
	return reply, err
}
