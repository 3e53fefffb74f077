package server

import (
	"context"
	"fmt"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

func (s *Server) members(ctx context.Context, _ *http.Request, p *params) (a api.ClusterAnswer, err error) {
	if p.flag("local") || p.err != nil {
		return s.localMembers(), p.err
	}
	c, err := s.node.DescribeCluster(ctx)
	if err != nil {
		return a, err
	}
	return api.DescribeMembers(c, s.allTopics(), s.node.Decommissions()), nil
}

// allTopics includes the internal topics, whose replicas the status page counts too.
func (s *Server) allTopics() []stele.Topic { return s.node.Internals().Status().Topics }

// localMembers is the cluster as this node knows it.
func (s *Server) localMembers() api.ClusterAnswer {
	st := s.node.Status()
	known := stele.Cluster{ID: st.ClusterID, Leader: st.MetadataLeader, Members: s.node.Members(), Recoveries: st.Recoveries}
	a := api.DescribeMembers(known, s.allTopics(), s.node.Decommissions())
	a.Local = st.Name
	return a
}

// decommission begins one, or looks at the one that is under way.
func (s *Server) decommission(ctx context.Context, r *http.Request, p *params) (a api.DepartureAnswer, err error) {
	opts := stele.DecommissionOptions{Force: p.flag("force"), WhenPossible: p.flag("when-possible")}
	if p.err != nil {
		return a, p.err
	}
	d, err := s.node.Decommission(ctx, r.PathValue("member"), opts)
	if err != nil {
		return a, err
	}
	return departureOf(d)
}

// planDecommission says what one would do.
func (s *Server) planDecommission(ctx context.Context, r *http.Request, p *params) (a api.PlanAnswer, err error) {
	opts := stele.DecommissionOptions{Force: p.flag("force")}
	if p.err != nil {
		return a, p.err
	}
	plan, err := s.node.PlanDecommission(ctx, r.PathValue("member"), opts)
	if err != nil {
		return a, err
	}
	a = api.PlanAnswer{Name: plan.Name, ID: uint64(plan.Node), Steps: []string{}, Moves: []api.MoveInfo{}, Blocked: api.BlocksOf(plan.Blocked)}
	for _, step := range plan.Steps {
		a.Steps = append(a.Steps, step.String())
	}
	names := api.NamesOfMembers(s.node.Members())
	for _, m := range plan.Moves {
		a.Moves = append(a.Moves, api.MoveInfo{Topic: m.Topic, Partition: m.Partition, To: names[m.To], From: names[plan.Node]})
	}
	return a, nil
}

func (s *Server) planStop(ctx context.Context, r *http.Request, _ *params) (api.StopAnswer, error) {
	plan, err := s.node.PlanStop(ctx, r.PathValue("member"))
	a := api.StopAnswer{Safe: plan.Safe(), Reason: plan.String(), Metadata: plan.Metadata, Partitions: []string{}}
	for _, at := range plan.Partitions {
		a.Partitions = append(a.Partitions, at.String())
	}
	return a, err
}

// cancelDecommission takes it back. A member that is not leaving stays.
func (s *Server) cancelDecommission(ctx context.Context, r *http.Request, _ *params) (a api.DepartureAnswer, err error) {
	name := r.PathValue("member")
	m, err := s.newestLife(ctx, name)
	if err != nil {
		return a, err
	}
	if !m.Liveness.Draining() {
		return api.DepartureAnswer{Name: name, ID: uint64(m.Node), Departure: m.Liveness.Departure.String()}, nil
	}
	d, err := s.node.Decommission(ctx, name, stele.DecommissionOptions{}) // the one that is under way
	if err != nil {
		return a, err
	}
	if err := d.Cancel(ctx); err != nil {
		return a, err
	}
	return departureOf(d)
}

// newestLife is the member of a name; of several, as after the loss of a disk,
// the newest.
func (s *Server) newestLife(ctx context.Context, name string) (stele.Member, error) {
	c, err := s.node.DescribeCluster(ctx)
	if err != nil {
		return stele.Member{}, err
	}
	for i := len(c.Members) - 1; i >= 0; i-- { // they are in the order of their ids
		if c.Members[i].Name == name {
			return c.Members[i], nil
		}
	}
	_, err = s.node.PlanDecommission(ctx, name, stele.DecommissionOptions{}) // it knows whether there was one
	return stele.Member{}, err
}

func departureOf(d *stele.Decommission) (api.DepartureAnswer, error) {
	at, err := d.Progress()
	if err != nil {
		return api.DepartureAnswer{}, fmt.Errorf("it has begun; where it stands is not known: %w", err)
	}
	return api.DepartureAnswer{
		Name: at.Name, ID: uint64(at.Node), Departure: at.Departure.String(),
		Replicas: at.Replicas, Done: at.Done, Next: at.Next(),
		Blocked: api.BlocksOf(at.Blocked),
	}, nil
}
