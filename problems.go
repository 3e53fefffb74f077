package stele

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/network/quiet"
	"github.com/stelelog/stele/internal/node/eventloop"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/internal/zones"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// A Problem is a condition of the cluster or the application that needs an operator if it lasts. The manual's
// page "Problems" lists the codes.
type Problem struct {
	// Code names the kind of problem, such as "node_down". Codes are stable, and later releases add more.
	Code string
	// Critical says that data is unavailable or work has stopped. Other problems are warnings.
	Critical bool
	Subject  ProblemSubject
	// Since is when the problem was first noticed. A restart of the node that noticed it resets it.
	Since time.Time
	// Title says what is wrong, and Advice what to do, with the command if there is one.
	Title, Advice string
	// Detail is the last error, or empty. It can hold the contents of records, so show it only to those who may
	// read the subject. A client does not get the errors of other nodes' handlers and workers.
	Detail string
	// More counts further problems with this code that the list leaves out.
	More int
	// Accepted says that a member's Config.AcceptedProblems covers the problem. It is then listed last, and counts
	// neither for the exit status of stele health nor for the metric stele_problems.
	Accepted bool
}

// A ProblemSubject is what a [Problem] is about. Fields that do not apply are zero, and all are for the cluster.
type ProblemSubject struct {
	Node, Topic, Queue, Group, Worker string
	// Partition and Offset name a record of Topic, if HasRecord is set.
	HasRecord bool
	Partition uint32
	Offset    Offset
}

// Problems returns what is wrong with the cluster and its workers, the critical problems first and then the
// oldest. An entry ends when its cause does. Problems never affect a node's readiness.
//
// It asks every member, and waits at most 1.5 seconds for them. It needs no quorum: a member that does not
// respond is a problem, not an error. It wakes no partition. It fails if ctx ends first or the node is
// closed, with the outcome Retry, and with a *DeniedError on a client whose user may not see all topics.
func (n *Node) Problems(ctx context.Context) ([]Problem, error) {
	if err := checkContext(ctx, "Node.Problems"); err != nil {
		return nil, err
	}

	survey := n.survey(ctx)
	switch {
	case n.isClosed():
		return nil, raftlog.Retry(ErrClosed)
	case ctx.Err() != nil:
		return nil, raftlog.Retry(ctx.Err())
	}

	// Members that deny their reports would otherwise be listed as down.
	for _, m := range survey.Members {
		if permit.IsDenial(m.Err) {
			return nil, m.Err
		}
	}

	var all []Problem
	for _, p := range survey.Problems {
		all = append(all, problemOf(p))
	}
	return all, nil
}

func problemOf(p problem.Problem) Problem {
	s := p.Subject
	return Problem{
		Code:     p.Code,
		Critical: p.Critical,
		Since:    p.Since,
		Title:    p.Title,
		Advice:   p.Advice,
		Detail:   p.Detail,
		More:     p.More,
		Accepted: p.Accepted,
		Subject:  ProblemSubject{s.Node, s.Topic, s.Queue, s.Group, s.Worker, s.HasRecord, s.Partition, Offset(s.Offset)},
	}
}

// survey asks all members for their reports, and lists the problems.
func (n *Node) survey(ctx context.Context) status.Survey {
	source := n.statusSource()
	var members []status.Member
	for _, m := range n.Members() {
		members = append(members, status.Member{Member: m.Member, Seat: m.Seat.String()})
	}
	isSelf := func(m status.Member) bool { return m.Node == source.Node }
	if !source.Client && !slices.ContainsFunc(members, isSelf) {
		self := metastore.Member{Node: source.Node, Name: n.Name(), Addr: n.Addr()} // joining or removed
		members = append(members, status.Member{Member: self, Seat: SeatNone.String()})
	}

	source.Gather(ctx, members)
	s := status.Survey{
		Cluster: source.Cluster,
		Self:    n.Name(),
		Topics:  source.Topics,
		Members: members,
		Archive: n.components().Backups().Archive,
	}
	if ctx.Err() != nil {
		return s // a diagnosis would count the members that had no time to respond as down
	}

	var accepted []problem.Acceptance
	for i := range members {
		accepted = append(accepted, members[i].Accepted...)
	}
	n.problems.SetAccepted(accepted)

	now := time.Now()
	s.New = n.progress.NewPartitions(s.Topics, now)
	if !source.Client { // it surveys too rarely, and gets the members' results
		n.problems.SetStalled(n.progress.Observe(&s, now))
		for _, e := range n.progress.NewlyExposed(&s, now) {
			n.log.Warn("a consumer group reads a topic whose queue has DeleteFinished, and loses records when it falls behind; "+
				"use Retention.Age instead", zap.String("topic", e.Topic), zap.String("queue", e.Queue), zap.String("group", e.Group))
		}
	}

	derived := n.problems.Accept(status.Diagnose(&s))
	n.problems.Date(derived)
	n.surveyed.Store(&derived)
	orphaned := status.OrphanedJobs(&s)
	n.orphaned.Store(&orphaned)

	all := slices.Concat(n.problems.Own(), derived)
	for _, m := range s.Members {
		all = append(all, m.Problems...)
	}
	s.Problems = problem.Limit(problem.Merge(n.problems.Accept(all)), problem.PerCode)
	return s
}

// callbackPatience is how long a callback of Config.Events may run before its node counts as degraded.
const callbackPatience = time.Minute

// blockedEvents returns a problem of kind k if a callback of Config.Events hangs.
func (n *Node) blockedEvents(k *problem.Kind, s problem.Subject) []problem.Problem {
	now := time.Now()
	busy := n.events.Busy()
	facts := problem.Progress{
		Deadline: now.Add(callbackPatience - busy),
		Error:    fmt.Sprintf("a callback of Config.Events has blocked all later events for %v", busy.Round(time.Second)),
	}

	if p, stopped := (problem.Rule{Hung: k}).Judge(s, facts, now); stopped {
		return []problem.Problem{p}
	}
	return nil
}

// findProblems returns the problems in a member's own state, given the size of its logs. It runs for every survey.
func (n *Node) findProblems(logBytes int64) (all []problem.Problem) {
	p := n.parts.Load()
	self := problem.Subject{Node: n.Name()}
	if kind, err := n.clusterNotFound(); err != nil {
		return []problem.Problem{kind.Of(self, err.Error())}
	}
	if p == nil || n.client != nil {
		return nil
	}

	if space := n.disk.Space(); space != nil {
		all = status.DiskProblems(self, *space, logBytes, p.topics.Internals().LargestData)
	}
	if stalls := p.host.ReplicationStalls(); len(stalls) > 0 {
		all = append(all, status.StallProblems(stalls, p.meta.Members(), p.meta.Topics())...)
	}
	if orphaned := n.orphaned.Load(); orphaned != nil { // as of its last survey
		all = append(all, *orphaned...)
	}
	all = append(all, n.blockedEvents(problem.NodeDegraded, self)...)

	if split := n.split.Load(); split != nil && split.Index > p.meta.StateHashStats().AgreedIndex {
		all = append(all, problem.MetadataSplit.Of(problem.Subject{}, split.Said))
	}
	for _, name := range n.outdatedMembers() {
		all = append(all, problem.UpgradeUnfinished.Of(problem.Subject{Node: name}, fmt.Sprintf("the cluster has version %d",
			p.meta.ClusterVersion())))
	}

	if group := p.meta.GroupStatus(); group.Role.IsLeader() { // only it has current votes, and knows what a step waits for
		members := p.meta.Members()
		if zone := zones.Indispensable(members, group.Conf.Voters); zone != "" {
			all = append(all, problem.ZoneIndispensable.Of(problem.Subject{}, fmt.Sprintf("zone %s has %d of the %d votes on the metadata",
				zone, zones.Votes(members, group.Conf.Voters, zone), len(group.Conf.Voters))))
		}

		for _, at := range p.decommissions() {
			// Only copies may take long, and those that stand still are listed as stuck moves.
			if at.Step != StepMove || slices.ContainsFunc(at.Blocked, func(b Block) bool { return b.Code != BlockBusy }) {
				all = append(all, problem.DecommissionStuck.Of(problem.Subject{Node: at.Name}, at.String()))
			}
		}
	}
	return all
}

func (n *Node) noteSplit(s MetadataSplit) {
	n.split.Store(&s)
	if report := eventloop.Queued(n.events, eventloop.MetadataSplit, n.cfg.Events.MetadataSplit); report != nil {
		report(s)
	}
}

func (n *Node) noteClone(p transport.Peer) {
	n.problems.Note(problem.NodeCloned, problem.Subject{Node: p.Name}, "one of them advertises "+p.Addr)
}

// surveyInterval is how often a member surveys the cluster in the background, for Problem.Since and the metric.
const surveyInterval = 30 * time.Second

// firstSurvey comes sooner, so that members which crash in turn pass on what they know. See status.Watch.
const firstSurvey = 5 * time.Second

func (n *Node) watchProblems() {
	for wait := firstSurvey; clock.Sleep(n.ctx, wait, nil) == nil; wait = surveyInterval {
		n.survey(n.ctx)
	}
}

// knownProblems returns the problems that the node knows without contacting others: those of its components
// and clients, and those that its last survey derived.
func (n *Node) knownProblems() []problem.Problem {
	all := n.problems.All()
	if derived := n.surveyed.Load(); derived != nil && n.client == nil {
		all = append(all, *derived...)
	}
	return all
}

// sendProblems gives a client's problems to all members while it has any, and once more when they have ended.
func (n *Node) sendProblems(p *parts) {
	var sent []problem.Problem
	var sentAt time.Time
	for clock.Sleep(n.ctx, problem.ClientInterval, nil) == nil {
		blocked := n.blockedEvents(problem.HandlerHung, problem.Subject{Node: n.Name(), Worker: "callback Events"})
		n.problems.SetFound(append(blocked, status.StoppedMachines(n.Name(), p.states.Status())...))

		own := n.problems.Own()
		if len(own) == 0 && len(sent) == 0 {
			continue
		}

		// The members keep an idle mirror's problems. A certificate that expires in a month would otherwise cost it 600 MB.
		if n.net.Quiet.Depth() == quiet.Deep && problem.Same(own, sent) && time.Since(sentAt) < problem.QuietInterval {
			continue
		}
		sent = own
		sentAt = time.Now()

		request, err := status.Report{Problems: own}.Encode()
		if err != nil {
			continue // only a clock beyond the year 9999 has no encoding
		}

		ctx, cancel := clock.CancelAfter(n.ctx, problem.ClientInterval/2)
		var calls sync.WaitGroup
		for _, m := range p.meta.Members() {
			calls.Go(func() { _, _ = n.net.Call(ctx, m.Node, status.MethodProblems, request) }) // the next round repeats it
		}
		calls.Wait()
		cancel()
	}
}
