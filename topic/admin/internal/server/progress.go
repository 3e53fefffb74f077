package server

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

// progressOps are for consumer groups that fall behind.
func progressOps() []declaration {
	return []declaration{
		unary("listGroupLags", "GET /lag", Describe, (*Server).listGroupLags,
			"list all consumer groups, the largest lag first\nIt needs no quorum: it adds up what the reachable members report.").
			command("groups", printGroupLags),
		unary("skipRecord", "POST /groups/{group}/skip", Change, (*Server).skipRecord,
			"skip the record at which a group is stuck\n"+
				"The offset must be the group's next record, so repeating this never skips a second record.").
			effect((*Server).skipEffect).command("group skip", printDone).op().confirm("group").needs(auth.Alter).form(groupPage),
	}
}

// survey gathers the reports of the reachable members.
func (s *Server) survey(ctx context.Context) *status.Survey {
	source := s.node.Internals().Status()
	survey := &status.Survey{Topics: source.Topics}
	for _, m := range s.node.Members() {
		survey.Members = append(survey.Members, status.Member{Member: m.Member})
	}
	source.Gather(ctx, survey.Members)
	return survey
}

func (s *Server) listGroupLags(ctx context.Context, _ none) (api.GroupLags, error) {
	survey := s.survey(ctx)
	list := api.GroupLags{Groups: []api.GroupLag{}}
	partitions := survey.Partitions()
	for _, g := range survey.Groups(partitions) {
		list.Groups = append(list.Groups, api.GroupLag{
			Name:    g.Name,
			Topics:  append([]string{}, g.TopicNames...),
			Members: g.Members,
			Lag:     int64(g.Lag),
			Partial: g.Incomplete,
		})
	}

	// The groups of a coordinator that has not reported are missing from the list.
	for _, t := range survey.Topics {
		for _, p := range t.Partitions {
			list.Partial = list.Partial || (t.Name == reserved.Coordinators && !partitions[p.Group].Known())
		}
	}
	return list, nil
}

func printGroupLags(w io.Writer, _ none, list api.GroupLags) {
	table(w, "GROUP MEMBERS LAG TOPICS", list.Groups, func(g api.GroupLag) []any {
		lag := api.Itoa(g.Lag)
		if g.Partial {
			lag += " or more"
		}
		return []any{g.Name, g.Members, lag, strings.Join(g.Topics, ",")}
	})
	if list.Partial {
		fmt.Fprintln(w, "groups may be missing: some coordinators have no reachable leader")
	}
}

type skipIn struct {
	groupRef
	Topic     string       `param:"topic,required" help:"<name> of the topic"`
	Partition uint32       `param:"partition,required" help:"<number> of the partition"`
	Offset    stele.Offset `param:"offset,required" help:"<offset> of the record"`
}

func (in skipIn) partition() stele.TopicPartition {
	return stele.TopicPartition{Topic: in.Topic, Partition: in.Partition}
}

// checkNext returns an error unless the record is the first that the group has not committed.
func (s *Server) checkNext(ctx context.Context, in skipIn) error {
	info, err := s.node.DescribeGroup(ctx, in.Group)
	if err != nil {
		return err
	}

	tp := in.partition()
	i := slices.IndexFunc(info.Partitions, func(p stele.GroupPartition) bool { return p.Topic == tp.Topic && p.Partition == tp.Partition })
	if i < 0 {
		return badRequest("group %s does not consume %v", in.Group, tp)
	}

	p := info.Partitions[i]
	next := max(p.Offset, p.Start)
	switch {
	case p.End == stele.NoOffset:
		return &requestError{http.StatusServiceUnavailable, stele.OutcomeRetry, fmt.Sprintf("%v is unavailable", tp)}
	case next > in.Offset:
		return badRequest("group %s has already passed offset %d of %v: it is at %d", in.Group, in.Offset, tp, next)
	case in.Offset >= p.End:
		return badRequest("%v has no offset %d: it ends before %d", tp, in.Offset, p.End)
	}

	earlier := false // compaction may have removed what lies between
	err = visitRecords(ctx, s.node, tp, next, in.Offset, func(stele.Offset, *stele.Record) bool {
		earlier = true
		return false
	})
	if earlier {
		return badRequest("group %s is only at offset %d of %v: to skip all records up to %d, use group seek", in.Group, next, tp, in.Offset)
	}
	return err
}

func (s *Server) skipEffect(ctx context.Context, in skipIn) (e api.Effect, _ error) {
	e.Summary = fmt.Sprintf("moves group %s past offset %d of %v", in.Group, in.Offset, in.partition())
	e.Count("records skipped", 1)
	e.Note("the record stays in the topic; seeking back to it also repeats those that follow")
	e.Was("offset", api.Itoa(in.Offset))
	e.UndoWith("group", "seek", "-group", in.Group, "-topic", in.Topic, "-partition", api.Itoa(in.Partition), "-to", api.Itoa(in.Offset))
	return e, s.checkNext(ctx, in)
}

func (s *Server) skipRecord(ctx context.Context, in skipIn) (api.OrderAnswer, error) {
	err := s.checkNext(ctx, in)
	if err == nil {
		err = s.node.SeekGroup(ctx, in.Group, in.Topic, stele.FromOffset(in.Offset+1), in.Partition)
	}
	return done(err, "skipped offset %d of %v for %s", in.Offset, in.partition(), in.Group)
}
