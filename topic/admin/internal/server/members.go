package server

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

type memberRef struct {
	Name string `param:"member" flag:"name" help:"<name> of the node"`
}

func memberOps() []declaration {
	const leave = " /members/{member}/decommission"
	return []declaration{
		bootstrapOp(),
		unary("listMembers", "GET /members", Describe, (*Server).members, "list the members and the replica moves in progress"),
		unary("planStop", "GET /members/{member}/stop", Describe, (*Server).planStop,
			"check whether a node can stop now, and what would go offline"),
		unary("planDecommission", "GET"+leave, Describe, (*Server).planDecommission, "show the steps of a decommission, and what blocks them"),
		unary("decommission", "POST"+leave, Change, (*Server).decommission,
			"remove a node from the cluster\n"+
				"Its replicas move to the others, and its directory can never return. If repeated, it returns the progress.").
			effect((*Server).decommissionEffect).op().status(http.StatusAccepted).confirm("member").form(overviewPage),
		unary("cancelDecommission", "DELETE"+leave, Change, (*Server).cancelDecommission, "cancel a decommission").op().form(overviewPage),
		unary("promote", "POST /members/{member}/promote", Change, (*Server).promote,
			"let a node vote on the metadata, or show why it cannot vote yet\n"+
				"This is rarely needed: every node except an observer requests it every two seconds.").command("promote", printDone),
		unary("transferMetadata", "POST /metadata/leader", Change, (*Server).transferMetadata, "transfer the metadata's leadership"),
		unary("transferPartition", "POST /topics/{topic}/leader", Change, (*Server).transferPartition,
			"transfer a partition's leadership, temporarily"),
		unary("forgetReplica", "DELETE /strays/{replica}", Change, (*Server).forget, "remove a metadata replica that belongs to no member").
			effect((*Server).forgetEffect),
		unary("endHold", "DELETE /recoveries/{epoch}/hold", Change, (*Server).endHold,
			"release the data that forced recoveries up to an epoch have kept").
			effect((*Server).endHoldEffect),
	}
}

func (s *Server) members(ctx context.Context, in listIn) (a api.ClusterAnswer, err error) {
	if in.Local {
		return s.localMembers(), nil
	}
	c, err := s.node.DescribeCluster(ctx)
	if err != nil {
		return a, err
	}
	return heardNow(api.DescribeMembers(c, s.allTopics(), s.node.Decommissions())), nil
}

// heardNow corrects the heartbeat of a sole member that has just responded, because it records few.
func heardNow(a api.ClusterAnswer) api.ClusterAnswer {
	if len(a.Members) == 1 {
		a.Members[0].Heard = time.Now().Truncate(time.Millisecond)
	}
	return a
}

// allTopics includes the internal topics, whose replicas the status page counts too.
func (s *Server) allTopics() []stele.Topic { return s.node.Internals().Status().Topics }

// localMembers is the cluster as this node knows it.
func (s *Server) localMembers() api.ClusterAnswer {
	st := s.node.Status()
	known := stele.Cluster{
		ID:         st.ClusterID,
		Leader:     st.MetadataLeader,
		Members:    s.node.Members(),
		Recoveries: st.Recoveries,
	}
	a := api.DescribeMembers(known, s.allTopics(), s.node.Decommissions())
	a.Local = st.Name
	if len(a.Members) > 0 && a.Members[0].Name == st.Name {
		return heardNow(a)
	}
	return a
}

type planIn struct {
	memberRef
	Force  bool `param:"force" help:"proceed even if fewer than three voters remain, and do not wait for a dead node"`
	IfDead bool `param:"if-dead" help:"remove the node only if it is marked dead and three voters remain"`
}

type decommissionIn struct {
	planIn
	WhenPossible bool `param:"when-possible" help:"begin even if something is in the way, and go on when that is gone"`
}

// decommission begins one, or looks at the one that is under way.
func (s *Server) decommission(ctx context.Context, in decommissionIn) (a api.DepartureAnswer, err error) {
	d, err := s.node.Decommission(ctx, in.Name, stele.DecommissionOptions{
		Force:        in.Force,
		IfDead:       in.IfDead,
		WhenPossible: in.WhenPossible,
	})
	if err != nil {
		return a, err
	}
	return departureOf(d)
}

// planDecommission says what one would do.
func (s *Server) planDecommission(ctx context.Context, in planIn) (a api.PlanAnswer, err error) {
	plan, err := s.node.PlanDecommission(ctx, in.Name, stele.DecommissionOptions{Force: in.Force, IfDead: in.IfDead})
	if err != nil {
		return a, err
	}

	a = api.PlanAnswer{
		Name:    plan.Name,
		ID:      uint64(plan.Node),
		Steps:   []string{},
		Moves:   []api.MoveInfo{},
		Blocked: api.BlocksOf(plan.Blocked),
	}
	for _, step := range plan.Steps {
		a.Steps = append(a.Steps, step.String())
	}

	names := api.NamesOfMembers(s.node.Members())
	for _, m := range plan.Moves {
		a.Moves = append(a.Moves, api.MoveInfo{
			Topic:     m.Topic,
			Partition: m.Partition,
			To:        names[m.To],
			From:      names[plan.Node],
		})
	}
	return a, nil
}

func (s *Server) planStop(ctx context.Context, in memberRef) (api.StopAnswer, error) {
	plan, err := s.node.PlanStop(ctx, in.Name)
	a := api.StopAnswer{Safe: plan.Safe(), Reason: plan.String(), Metadata: plan.Metadata, Partitions: []string{}}
	for _, at := range plan.Partitions {
		a.Partitions = append(a.Partitions, at.String())
	}
	return a, err
}

// cancelDecommission takes it back. A member that is not leaving stays.
func (s *Server) cancelDecommission(ctx context.Context, in memberRef) (a api.DepartureAnswer, err error) {
	name := in.Name
	m, err := s.newestMember(ctx, name)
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

// newestMember is the member of a name; of several, as after the loss of a disk,
// the newest.
func (s *Server) newestMember(ctx context.Context, name string) (stele.Member, error) {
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
		Name:      at.Name,
		ID:        uint64(at.Node),
		Departure: at.Departure.String(),
		Replicas:  at.Replicas,
		Done:      at.Done,
		Next:      at.Next(),
		Blocked:   api.BlocksOf(at.Blocked),
	}, nil
}

func (s *Server) promote(ctx context.Context, in memberRef) (api.OrderAnswer, error) {
	return done(s.node.Promote(ctx, in.Name), "%s has a vote", in.Name)
}

type transferIn struct {
	To string `param:"to" help:"<name> of the node that becomes the leader"`
}

func (s *Server) transferMetadata(ctx context.Context, in transferIn) (api.OrderAnswer, error) {
	return done(s.node.TransferLeadership(ctx, stele.TopicPartition{}, in.To), "%s leads the metadata", in.To)
}

type transferPartitionIn struct {
	topicRef
	transferIn
	Partition uint32 `param:"partition" help:"<number> of the partition"`
}

func (s *Server) transferPartition(ctx context.Context, in transferPartitionIn) (api.OrderAnswer, error) {
	tp := stele.TopicPartition{Topic: in.Topic, Partition: in.Partition}
	return done(s.node.TransferLeadership(ctx, tp, in.To), "%s leads %v", in.To, tp)
}

func positive(name, text string) (uint64, error) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil || n == 0 {
		return 0, badRequest("%s %q: want a number above 0", name, text)
	}
	return n, nil
}

type forgetIn struct {
	Replica string `param:"replica" help:"<number> of the replica"`
}

func (s *Server) forget(ctx context.Context, in forgetIn) (api.OrderAnswer, error) {
	id, err := positive("replica", in.Replica)
	if err == nil {
		err = s.node.Forget(ctx, stele.ReplicaID(id))
	}
	return done(err, "replica %d is out of the metadata's group", id)
}

type endHoldIn struct {
	Epoch string `param:"epoch" help:"the newest recovery <epoch> that you know of"`
}

func (s *Server) endHold(ctx context.Context, in endHoldIn) (a api.OrderAnswer, _ error) {
	epoch, err := positive("epoch", in.Epoch)
	if err != nil {
		return a, err
	}
	before, err := s.node.DescribeCluster(ctx)
	if err != nil {
		return a, err
	}
	return done(s.node.EndHold(ctx, epoch), "%s", api.HoldEnded(api.RecoveriesOf(before.Recoveries), epoch))
}
