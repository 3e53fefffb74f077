package server

import (
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

func (s *Server) decommissionEffect(ctx context.Context, in decommissionIn) (e api.Effect, _ error) {
	plan, err := s.planDecommission(ctx, in.planIn)
	if err != nil {
		return e, err
	}

	e.Summary = "removes the node " + plan.Name + ", whose directory can then never return"
	var moved int64
	for _, m := range plan.Moves {
		if m.To != "" {
			moved++
		}
	}
	e.Count("replicas moved", moved)
	e.Count("replicas dropped", int64(len(plan.Moves))-moved)

	for i, step := range plan.Steps {
		e.Note("step %d: %s", i+1, step)
	}
	for _, b := range plan.Blocked {
		e.Note("in the way: %s", b.Reason)
	}

	e.Note("the undo works until the node is out")
	e.UndoWith("decommission", "-name", plan.Name, "-cancel")
	forces := in.Force || in.IfDead
	e.Harmless = !forces && slices.ContainsFunc(s.node.Members(), func(m stele.Member) bool { // repeating it shows the progress
		return uint64(m.Node) == plan.ID && m.Liveness.Draining()
	})
	return e, nil
}

func (s *Server) forgetEffect(ctx context.Context, in forgetIn) (e api.Effect, _ error) {
	id, err := positive("replica", in.Replica)
	if err != nil {
		return e, err
	}
	c, err := s.node.DescribeCluster(ctx)
	if err != nil {
		return e, err
	}
	if !slices.Contains(c.Strays, stele.ReplicaID(id)) {
		return api.Effect{Summary: fmt.Sprintf("removes nothing: replica %d is not left over in the metadata's group", id), Harmless: true}, nil
	}
	e.Summary = fmt.Sprintf("permanently removes replica %d, which belongs to no member, from the metadata's group", id)
	return e, nil
}

func (s *Server) endHoldEffect(ctx context.Context, in endHoldIn) (e api.Effect, _ error) {
	epoch, err := positive("epoch", in.Epoch)
	if err != nil {
		return e, err
	}
	c, err := s.node.DescribeCluster(ctx)
	if err != nil {
		return e, err
	}

	switch held := api.HeldBy(api.RecoveriesOf(c.Recoveries)); {
	case held == 0:
		return api.Effect{Summary: "releases nothing: no recovery holds data", Harmless: true}, nil
	case held > epoch:
		return api.Effect{Summary: fmt.Sprintf("releases nothing: the recovery of epoch %d holds the data too", held), Harmless: true}, nil
	}

	e.Summary = "lets the nodes permanently remove the data that forced recoveries have kept"
	dirs := api.Count{What: "directories in quarantine"}
	bytes := api.Count{What: "bytes in them"}
	for _, m := range s.node.Internals().Survey(ctx).Members {
		if m.Err != nil {
			dirs.AtLeast = true
			bytes.AtLeast = true
		}
		for _, q := range m.Quarantine {
			dirs.N += int64(q.Dirs)
			bytes.N += q.Bytes
		}
	}

	e.Counts = []api.Count{dirs, bytes}
	e.Note("they may hold the last copy of records that a recovery has lost")
	return e, nil
}

func (s *Server) reclaimEffect(ctx context.Context, in quarantineRef) (e api.Effect, _ error) {
	all, err := s.listQuarantine(ctx, none{})
	if err != nil {
		return e, err
	}
	for _, q := range all.Quarantined {
		if q.Dir == in.Dir {
			e.Summary = fmt.Sprintf("permanently removes %s from the quarantine of %s, if the cluster confirms that it is obsolete", q.Dir, all.Node)
			e.Count("logs deleted", int64(len(q.Logs)))
			e.Count("bytes deleted", q.Bytes)
			return e, nil
		}
	}
	return e, refused(stele.ErrNotQuarantined)
}

func (s *Server) disableArchiveEffect(ctx context.Context, _ none) (e api.Effect, _ error) {
	a, err := s.describeArchive(ctx, none{})
	if err != nil || !a.Enabled {
		return api.Effect{Summary: "changes nothing: the cluster is not archived", Harmless: true}, err
	}
	e.Summary = "stops holding records for the archive, which lacks those of the last " + a.Age
	if a.Writer != "" {
		e.Affects("the writer on %s, which turns it on again if it runs", a.Writer)
	}
	e.Note("the store keeps its objects, and a node that starts with archiving continues the history")
	e.Was("last point", fmt.Sprint(a.History, "@", a.Point))
	return e, nil
}
