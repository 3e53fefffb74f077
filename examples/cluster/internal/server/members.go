package server

import (
	"context"
	"fmt"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/api"
)

func (s *Server) members(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "local")
	local := p.flag("local")
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	if local {
		writeJSON(w, http.StatusOK, s.localMembers())
		return nil
	}
	topics, err := s.node.ListTopics(ctx)
	if err != nil {
		return err
	}
	c, err := s.node.DescribeCluster(ctx)
	if err != nil {
		return err
	}
	writeJSON(w, http.StatusOK, api.DescribeMembers(c, topics, s.node.Decommissions()))
	return nil
}

// localMembers is the cluster as this node knows it.
func (s *Server) localMembers() api.ClusterAnswer {
	st := s.node.Status()
	known := stele.Cluster{ID: st.ClusterID, Leader: st.MetadataLeader, Members: s.node.Members(), Recoveries: st.Recoveries}
	a := api.DescribeMembers(known, s.node.Topics(), s.node.Decommissions())
	a.Local = st.Name
	return a
}

// decommission begins one, or looks at the one that is under way.
func (s *Server) decommission(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "force", "when-possible")
	opts := stele.DecommissionOptions{Force: p.flag("force"), WhenPossible: p.flag("when-possible")}
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	d, err := s.node.Decommission(ctx, r.PathValue("member"), opts)
	if err != nil {
		return err
	}
	return writeDeparture(w, http.StatusAccepted, d)
}

// planDecommission says what one would do.
func (s *Server) planDecommission(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "force")
	opts := stele.DecommissionOptions{Force: p.flag("force")}
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	plan, err := s.node.PlanDecommission(ctx, r.PathValue("member"), opts)
	if err != nil {
		return err
	}
	a := api.PlanAnswer{Name: plan.Name, ID: uint64(plan.Node), Steps: []string{}, Moves: []api.MoveInfo{}, Blocked: api.BlocksOf(plan.Blocked)}
	for _, step := range plan.Steps {
		a.Steps = append(a.Steps, step.String())
	}
	names := api.NamesOfMembers(s.node.Members())
	for _, m := range plan.Moves {
		a.Moves = append(a.Moves, api.MoveInfo{Topic: m.Topic, Partition: m.Partition, To: names[m.To], From: names[plan.Node]})
	}
	writeJSON(w, http.StatusOK, a)
	return nil
}

// cancelDecommission takes it back. A member that is not leaving stays.
func (s *Server) cancelDecommission(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	name := r.PathValue("member")
	m, err := s.newestLife(ctx, name)
	if err != nil {
		return err
	}
	if !m.Liveness.Draining() {
		writeJSON(w, http.StatusOK, api.DepartureAnswer{Name: name, ID: uint64(m.Node), Departure: m.Liveness.Departure.String()})
		return nil
	}
	d, err := s.node.Decommission(ctx, name, stele.DecommissionOptions{}) // the one that is under way
	if err != nil {
		return err
	}
	if err := d.Cancel(ctx); err != nil {
		return err
	}
	return writeDeparture(w, http.StatusOK, d)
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

func writeDeparture(w http.ResponseWriter, status int, d *stele.Decommission) error {
	at, err := d.Progress()
	if err != nil {
		return fmt.Errorf("it has begun; where it stands is not known: %w", err)
	}
	writeJSON(w, status, api.DepartureAnswer{
		Name: at.Name, ID: uint64(at.Node), Departure: at.Departure.String(),
		Replicas: at.Replicas, Done: at.Done, Next: at.Next(),
		Blocked: api.BlocksOf(at.Blocked),
	})
	return nil
}
