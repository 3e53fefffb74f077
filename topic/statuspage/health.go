package statuspage

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/webpage"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// maxLag is the number of entries by which an in-sync replica may trail its leader.
const maxLag = 10_000

// A level is a severity. Its text is a CSS class.
type level int

const (
	good level = iota
	warning
	critical
)

func (l level) String() string { return [...]string{"good", "warning", "critical"}[l] }

// A condition is a state with its severity.
type condition struct {
	Level level
	Label string
}

// Conditions of members, apart from readiness codes.
var (
	dead        = condition{critical, "dead"}
	unreachable = condition{critical, "unreachable"}
	outdated    = condition{warning, "older release"}
)

// Conditions of partitions.
var (
	lost            = condition{critical, "lost"}
	offline         = condition{critical, "offline"}
	unreported      = condition{warning, "not reported"}
	underReplicated = condition{warning, "under-replicated"}
	impaired        = condition{warning, "impaired"}
	lagging         = condition{warning, "lagging"}
	inSync          = condition{good, "in sync"}
)

// A problem is a line of the page's summary.
type problem struct {
	Level        level
	Text, Detail string
	Link         string
}

func memberState(r *response) (state condition, detail string) {
	state, detail = reportedState(r)
	if i := r.Liveness.Impairment; i != stele.NotImpaired && state != dead {
		if state.Level == good {
			state = condition{warning, "degraded"}
		}
		detail = strings.TrimSpace(fmt.Sprintf("It gets no new replicas: %v. %s", i, detail))
	}
	return state, detail
}

func reportedState(r *response) (state condition, detail string) {
	switch {
	case errors.As(r.err, new(*metastore.UnsupportedError)):
		return outdated, "It reports its status once it is upgraded."
	case r.err != nil && r.Liveness.Dead:
		return dead, "Restart or decommission it."
	case r.err != nil:
		return unreachable, r.err.Error()
	case r.Readiness != string(stele.Ready):
		return condition{critical, r.Readiness}, r.Reason
	case r.Reason != "":
		return condition{warning, "degraded"}, r.Reason
	}
	for _, f := range r.Faults {
		if f.Group == raftlog.MetadataGroup {
			return condition{warning, "degraded"}, "metadata log: " + f.Text
		}
	}
	return condition{good, r.Readiness}, ""
}

// badge returns the member's name, marked critical if the local node cannot reach it.
func (m *member) badge() condition {
	if m.State == dead || m.State == unreachable {
		return condition{critical, m.Name}
	}
	return condition{good, m.Name}
}

// assess sets the state of a partition and its replicas. The leader's view takes
// precedence, because it may reach nodes that the local node cannot.
func (b builder) assess(p *partition) {
	live, mayBeLed := 0, p.followed
	for _, a := range p.place.Replicas {
		m := b.member(a.Node)
		mayBeLed = mayBeLed || m.State == outdated
		down := m.badge().Level != good
		if p.Report != nil {
			down = slices.Contains(p.Report.Silent, a.Node)
		}
		replica := condition{critical, m.Name}
		if !down {
			replica.Level = good
			live++
		}
		p.Replicas = append(p.Replicas, replica)
	}
	switch {
	case len(p.Replicas) == 0:
		p.State = lost
	case p.Report == nil && mayBeLed:
		p.State = unreported
	case p.Report == nil || live <= len(p.Replicas)/2:
		p.State = offline
	case live < int(p.Topic.Config.Replicas):
		p.State = underReplicated
	case len(p.Faults) > 0:
		p.State = impaired
	case p.Report.Lag > maxLag:
		p.State = lagging
	default:
		p.State = inSync
		b.InSync++
	}
}

// diagnose lists the problems and derives the cluster's health from the worst.
func (s *snapshot) diagnose() {
	for _, m := range s.Members {
		if m.Readiness == string(stele.Ready) {
			s.Ready++
		}
		if m.State.Level != good {
			s.Problems = append(s.Problems, problem{warning, fmt.Sprintf("Node %s: %s", m.Name, m.State.Label), m.Detail, "#members"})
		}
	}
	if s.Ready == 0 {
		detail := "The metadata may have no quorum. This page shows what " + s.Self + " can reach."
		s.Problems = append(s.Problems, problem{critical, "No reachable node is ready", detail, "#members"})
	}
	for _, state := range []condition{lost, offline, unreported, underReplicated, impaired, lagging} {
		s.diagnosePartitions(state)
	}
	stuck := 0
	for _, m := range s.Moves {
		if m.Stuck {
			stuck++
		}
	}
	if stuck > 0 {
		text := fmt.Sprintf("%s of %s replica moves stuck", webpage.Number(stuck), webpage.Number(len(s.Moves)))
		s.Problems = append(s.Problems, problem{warning, text, "A stuck move is planned again once its partition can cancel it.", "#moves"})
	}
	for _, m := range s.Machines {
		if m.Failure != "" {
			s.Problems = append(s.Problems, problem{warning, fmt.Sprintf("Node %s: %s has stopped", m.Node, m.Topic), m.Failure, "#machines"})
		}
	}
	for _, t := range s.Topics {
		if t.Crowded > 0 {
			detail := fmt.Sprintf("%s of %s partitions are above 90%% of their limit. Shorten the deduplication window or add partitions.", webpage.Number(t.Crowded), webpage.Number(len(t.Partitions)))
			s.Problems = append(s.Problems, problem{warning, "Topic " + t.Name + ": little room for message IDs", detail, "#topics"})
		}
	}
	for _, q := range s.Quarantine {
		if q.Held() {
			detail := fmt.Sprintf("%s of %s data needs a decision.", webpage.Size(q.Bytes), q.Kind)
			s.Problems = append(s.Problems, problem{warning, "Node " + q.Node + ": data in quarantine", detail, "#quarantine"})
		}
	}
	s.Problems = append(s.Problems, archiveProblems(s.Archive)...)
	slices.SortStableFunc(s.Problems, func(a, b problem) int { return cmp.Compare(b.Level, a.Level) })
	if len(s.Problems) > 0 {
		s.Health.Level = s.Problems[0].Level
	}
	s.Health.Label = [...]string{"Healthy", "Degraded", "Critical"}[s.Health.Level]
}

func (s *snapshot) diagnosePartitions(state condition) {
	const maxNamed = 4
	var topics []string // of each partition; those of one topic are adjacent
	for _, p := range s.Partitions {
		if p.State == state {
			topics = append(topics, p.Topic.Name)
		}
	}
	if len(topics) == 0 {
		return
	}
	text := webpage.Number(len(topics)) + " partitions " + state.Label
	if len(topics) == 1 {
		text = "1 partition " + state.Label
	}
	topics = slices.Compact(topics)
	detail := "In " + strings.Join(topics[:min(len(topics), maxNamed)], ", ")
	if len(topics) > maxNamed {
		detail += " and " + webpage.Number(len(topics)-maxNamed) + " more"
	}
	s.Problems = append(s.Problems, problem{state.Level, text, detail + ".", query{State: state.Label}.link("partitions", 1)})
}
