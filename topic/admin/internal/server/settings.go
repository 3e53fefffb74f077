package server

import (
	"cmp"
	"context"
	"io"
	"slices"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

func settingsOps() []declaration {
	return []declaration{
		unary("topicSettings", "GET /topics/{topic}/settings", Describe, (*Server).topicSettings, "show a topic's settings").
			command("settings", printFields),
		unary("configureTopic", "PATCH /topics/{topic}/settings", Change, (*Server).configureTopic,
			"change some of a topic's settings\n"+
				"Omitted settings are unchanged, and 0 selects the default. Shorter retention, or compaction, removes\nrecords within seconds.").
			effect((*Server).configureTopicEffect).command("configure", printFields).
			op().confirm("topic").needs(auth.Alter).form(topicPage).showing("topicSettings"),
		unary("listPartitions", "GET /topics/{topic}/partitions", Describe, (*Server).listPartitions,
			"show which nodes hold each partition").command("partitions", printPartitions),
		unary("moveReplica", "POST /topics/{topic}/moves", Change, (*Server).moveReplica,
			"move a partition's replica to another node\nIt returns when the move has begun. The balancer may follow with another move.").
			command("move", printDone).op().form(topicPage),
	}
}

func settingsOf(t stele.Topic, err error) (api.TopicSettings, error) {
	c := t.Config
	return api.TopicSettings{
		Name:                t.Name,
		Partitions:          c.Partitions,
		Replicas:            c.Replicas,
		KeepAge:             c.Retention.Age.String(),
		KeepBytes:           c.Retention.Bytes,
		Compact:             c.Compact,
		TombstoneAge:        c.TombstoneAge.String(),
		MinCompactionLag:    c.MinCompactionLag.String(),
		MaxCompactionLag:    c.MaxCompactionLag.String(),
		DeduplicationWindow: c.DeduplicationWindow.String(),
		MaxBatchBytes:       c.MaxBatchBytes,
		MaxRecordBytes:      c.MaxRecordBytes,
		Properties:          c.Properties,
	}, err
}

func (s *Server) topicSettings(ctx context.Context, in topicRef) (api.TopicSettings, error) {
	return settingsOf(s.node.DescribeTopic(ctx, in.Topic))
}

type configureTopicIn struct {
	topicRef
	topicSettings
	jobGuard
}

func (s *Server) configureTopic(ctx context.Context, in configureTopicIn) (api.TopicSettings, error) {
	return settingsOf(s.node.UpdateTopic(ctx, in.Topic, func(c *stele.TopicConfig) { *c = withSettings(*c, in.topicSettings) }))
}

type partitionsIn struct {
	topicRef
	Local bool `param:"local" help:"show this node's view, which needs no quorum and may be stale"`
}

func (s *Server) listPartitions(ctx context.Context, in partitionsIn) ([]api.Placement, error) {
	var known []stele.Topic
	if in.Local {
		known = s.node.Internals().Status().Topics // problems also name system topics
	}
	var t stele.Topic
	var err error
	if i := slices.IndexFunc(known, func(t stele.Topic) bool { return t.Name == in.Topic && t.State == stele.TopicActive }); i >= 0 {
		t = known[i]
	} else {
		t, err = s.node.DescribeTopic(ctx, in.Topic)
	}

	names := api.NamesOfMembers(s.node.Members())
	all := []api.Placement{}
	for _, p := range t.Partitions {
		at := api.Placement{Partition: p.Index}
		for _, r := range p.Replicas {
			at.Nodes = append(at.Nodes, cmp.Or(names[r.Node], r.Node.String()))
		}
		if p.Target != nil && !p.Target.Waits {
			at.MovingTo = names[p.Target.Add.Node]
		}
		all = append(all, at)
	}
	return all, err
}

func printPartitions(w io.Writer, _ partitionsIn, all []api.Placement) {
	table(w, "PARTITION NODES MOVING-TO", all, func(p api.Placement) []any {
		return []any{p.Partition, strings.Join(p.Nodes, ","), cmp.Or(p.MovingTo, "-")}
	})
}

type moveIn struct {
	topicRef
	Partition uint32 `param:"partition,required" help:"<number> of the partition"`
	From      string `param:"from,required" help:"<name> of the node that has the replica"`
	To        string `param:"to,required" help:"<name> of the node that receives the replica"`
}

func (s *Server) moveReplica(ctx context.Context, in moveIn) (api.OrderAnswer, error) {
	tp := stele.TopicPartition{Topic: in.Topic, Partition: in.Partition}
	return done(s.node.MoveReplica(ctx, tp, in.From, in.To), "%v is moving from %s to %s", tp, in.From, in.To)
}
