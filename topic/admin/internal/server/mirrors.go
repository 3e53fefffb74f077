package server

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/internal/deliver/fetch"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/mirrorstate"
)

func mirrorOps() []declaration {
	return []declaration{
		unary("listMirrors", "GET /topics/{topic}/mirrors", Describe, (*Server).listMirrors,
			"list the sources in other clusters that are copied into a topic, with their positions").
			command("mirror list", printMirrors),
		unary("forgetMirror", "DELETE /topics/{topic}/mirrors/{source}", Change, (*Server).forgetMirror,
			"forget the position of a retired source\nIts records stay. If it runs again, it is copied again from its start.").
			effect((*Server).forgetMirrorEffect).command("mirror forget", nil).op().confirm("source").needs(auth.Alter),
	}
}

type forgetMirrorIn struct {
	topicRef
	Source string `param:"source" help:"<name> of the source"`
	ID     string `param:"id" help:"<id> from mirror list, if the source has several"`
}

// A mirrored is a topic and the streams into it.
type mirrored struct {
	host    ext.Host
	topic   metastore.Topic
	streams []mirrorstate.Stream
}

func (m mirrored) partition(index uint32) mirrorstate.Remote {
	return mirrorstate.Remote{
		Host: m.host,
		To:   ext.Partition{Incarnation: m.topic.Incarnation, Index: index},
	}
}

func (s *Server) findMirrors(ctx context.Context, name string) (m mirrored, _ error) {
	parts, err := s.node.Internals().Await(ctx, "list mirrors", since.MirrorStreams)
	if err != nil {
		return m, err
	}
	source := parts.Topics.Internals()
	topics, err := source.Topics(ctx, name)
	if err != nil {
		return m, err
	}
	m.host = source
	m.topic = topics[0]

	states := make([]*mirrorstate.State, len(m.topic.Partitions))
	err = fetch.Each(ctx, len(states), func(ctx context.Context, p int) (err error) {
		states[p], err = m.partition(uint32(p)).List(ctx)
		return err
	})
	if err == nil {
		m.streams = mirrorstate.Merge(states).Streams()
	}
	return m, err
}

func (s *Server) listMirrors(ctx context.Context, in topicRef) ([]api.MirrorStream, error) {
	m, err := s.findMirrors(ctx, in.Topic)
	all := []api.MirrorStream{}
	for _, stream := range m.streams {
		all = append(all, api.MirrorStream{
			Source:          stream.Name,
			ID:              stream.Source.Incarnation.String(),
			SourcePartition: stream.Source.Index,
			Partition:       stream.Home,
			Next:            stream.Mark.Offset,
			Lost:            stream.Mark.Lost,
			Active:          time.UnixMilli(stream.Active).UTC(),
		})
	}
	return all, err
}

func printMirrors(w io.Writer, _ topicRef, all []api.MirrorStream) {
	table(w, "SOURCE ID FROM INTO NEXT LOST ACTIVE", all, func(m api.MirrorStream) []any {
		return []any{m.Source, m.ID, m.SourcePartition, m.Partition, m.Next, m.Lost, m.Active.Format(time.RFC3339)}
	})
}

// findSource is like findMirrors, but keeps only the streams of one source topic.
func (s *Server) findSource(ctx context.Context, in forgetMirrorIn) (mirrored, error) {
	m, err := s.findMirrors(ctx, in.Topic)
	m.streams = slices.DeleteFunc(m.streams, func(stream mirrorstate.Stream) bool {
		return stream.Name != in.Source || (in.ID != "" && stream.Source.Incarnation.String() != in.ID)
	})

	switch n := len(m.streams); {
	case err != nil:
		return m, err
	case n == 0:
		return m, badRequest("source %.80q: want a source and an id that `mirror list` shows", in.Source)
	case m.streams[0].Source.Incarnation != m.streams[n-1].Source.Incarnation:
		// A device that was wiped has a retired ID, and one that is in use.
		return m, badRequest("source %.80q has several ids: name one that `mirror list` shows", in.Source)
	}
	return m, nil
}

func (s *Server) forgetMirror(ctx context.Context, in forgetMirrorIn) (api.OrderAnswer, error) {
	m, err := s.findSource(ctx, in)
	if err != nil {
		return api.OrderAnswer{}, err
	}

	// Partition 0 is last. It knows the homes, so the request can be repeated after a failure.
	partitions := []uint32{0}
	for _, stream := range m.streams {
		partitions = append(partitions, stream.Home)
	}
	slices.Sort(partitions)

	for _, p := range slices.Backward(slices.Compact(partitions)) {
		if err := m.partition(p).Forget(ctx, in.Source, m.streams[0].Source.Incarnation); err != nil {
			return api.OrderAnswer{}, fmt.Errorf("the source may be partly forgotten; repeat the request: %w", raftlog.Unknown(err))
		}
	}
	return done(nil, "forgot %s", in.Source)
}

func (s *Server) forgetMirrorEffect(ctx context.Context, in forgetMirrorIn) (e api.Effect, _ error) {
	m, err := s.findSource(ctx, in)
	if err != nil {
		return e, err
	}

	var active int64
	for _, stream := range m.streams {
		active = max(active, stream.Active)
		e.Was(fmt.Sprint("next offset of its partition ", stream.Source.Index), fmt.Sprint(stream.Mark.Offset))
	}

	e.Summary = "forgets how far " + in.Source + " has been copied into " + in.Topic
	e.Count("source partitions", int64(len(m.streams)))
	e.Note("it was last active at %s", time.UnixMilli(active).UTC().Format(time.RFC3339))
	e.Note("it cannot be undone: if the source runs again, it is copied again from its start, which repeats records")
	return e, nil
}
