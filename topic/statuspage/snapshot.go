package statuspage

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A snapshot is everything that the page can show. It is immutable once published.
type snapshot struct {
	Cluster, Self string
	Time          time.Time
	Health        condition
	Problems      []problemRow
	Chart         chart

	Ready, InSync int // members and partitions
	Clients       int // the most that a member reports; every client contacts all of them
	Bytes         int64
	Archive       *status.Archive // nil if there is none

	Members    []*member
	Topics     []*topicRow
	Partitions []*partition
	Groups     []status.GroupLag
	Queues     []*queueRow
	Machines   []machineRow
	Moves      []moveRow
	Quarantine []quarantineRow
}

// ArchiveAge returns the age of the archive's last verified point, as text.
func (s *snapshot) ArchiveAge() string { return s.Archive.Age.Round(time.Second).String() }

type member struct {
	status.Member
	State  condition
	Detail string
	down   bool
}

func (m *member) badge() condition { return badge(m.Name, m.down) }

type topicRow struct {
	*stele.Topic
	Health     condition // of its worst partition
	Affected   int       // partitions in that condition
	Records    storage.Offset
	Bytes      int64
	Incomplete bool // some leader did not report
	MessageIDs int  // held for deduplication
	partitions []*partition
}

type partition struct {
	Topic    *stele.Topic
	Index    uint32
	State    condition
	Leader   string
	Replicas []condition    // labeled with the node's name
	Report   *status.Leader // nil if no leader reported
	Faults   []string

	place *metastore.Partition
	move  status.Move
}

// Known reports whether the partition's offsets are known.
func (p *partition) Known() bool { return p.Report != nil && !p.Report.Starting }

type queueRow struct {
	status.Queue
	Topic   string
	Missing int // partitions that are not counted
}

// WaitingLetters formats the number of dead letters that wait.
func (r *queueRow) WaitingLetters() string {
	switch {
	case r.Letters == nil:
		return "–"
	case *r.Letters >= status.MaxLetters:
		return fmt.Sprint("≥ ", *r.Letters)
	}
	return fmt.Sprint(*r.Letters)
}

// A machineRow is one node's copy of a state machine or store.
type machineRow struct {
	status.Machine
	Node string
}

// State returns the condition of the copy.
func (m machineRow) State() condition {
	switch {
	case m.Failure != "":
		return condition{critical, "failed"}
	case !m.Serving:
		return condition{warning, "catching up"}
	}
	return condition{good, "serving"}
}

type moveRow struct {
	status.Move
	Stuck     bool
	Partition *partition
	From, To  condition // labeled with the node's name, if there is one
	Started   time.Time
}

type quarantineRow struct {
	status.Quarantine
	Node string
}

func (q quarantineRow) level() level {
	if q.Held() {
		return warning
	}
	return good
}

// A builder joins the reports of a survey with its metadata.
type builder struct {
	*snapshot
	members    map[storage.NodeID]*member
	partitions map[storage.GroupID]*partition
}

// summarize is a pure function. It sorts each table so that trouble comes first.
func summarize(in status.Survey) *snapshot {
	s := &snapshot{Cluster: in.Cluster, Self: in.Self, Archive: in.Archive}
	b := builder{s, map[storage.NodeID]*member{}, map[storage.GroupID]*partition{}}

	// System topics go last.
	for _, system := range []bool{false, true} {
		for i := range in.Topics {
			if in.Topics[i].IsSystem() == system {
				b.addTopic(&in.Topics[i])
			}
		}
	}

	for _, r := range in.Members {
		b.addMember(r)
		s.Clients = max(s.Clients, r.Clients)
	}

	assessed := in.Partitions()
	s.Groups = in.Groups(assessed)
	for _, t := range s.Topics {
		for _, p := range t.partitions {
			b.setState(p, assessed[p.place.Group])
			t.add(p)
			b.addMove(p)
		}
		b.addQueues(t)
	}

	slices.SortStableFunc(s.Members, func(a, b *member) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortStableFunc(s.Topics, func(a, b *topicRow) int { return cmp.Compare(b.Health.Level, a.Health.Level) })
	slices.SortStableFunc(s.Partitions, func(a, b *partition) int { return cmp.Compare(b.State.Level, a.State.Level) })
	slices.SortStableFunc(s.Queues, func(a, b *queueRow) int { return cmp.Compare(b.Depth, a.Depth) })
	slices.SortFunc(s.Machines, func(a, b machineRow) int {
		return cmp.Or(cmp.Compare(b.State().Level, a.State().Level), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Node, b.Node))
	})
	slices.SortStableFunc(s.Quarantine, func(a, b quarantineRow) int {
		return cmp.Or(cmp.Compare(b.level(), a.level()), cmp.Compare(a.Node, b.Node))
	})

	s.addProblems(in.Problems)
	return s
}

func (b builder) addTopic(t *stele.Topic) {
	row := &topicRow{Topic: t, Health: partitionCondition(status.InSync)}
	for i := range t.Partitions {
		p := &partition{Topic: t, Index: uint32(i), place: &t.Partitions[i]}
		b.partitions[p.place.Group] = p
		row.partitions = append(row.partitions, p)
	}
	b.Topics = append(b.Topics, row)
	b.Partitions = append(b.Partitions, row.partitions...)
}

// setState sets the state of a partition and its replicas.
func (b builder) setState(p *partition, from *status.Partition) {
	p.State = partitionCondition(from.State)
	p.Leader = from.Leader
	p.Report = from.Report
	p.Faults = from.Faults
	for i, a := range p.place.Replicas {
		p.Replicas = append(p.Replicas, badge(b.member(a.Node).Name, from.Down[i]))
	}
	if from.State == status.InSync {
		b.InSync++
	}
}

func (b builder) addMember(r status.Member) {
	state, detail := r.State()
	m := &member{r, memberCondition(state), detail, state.Down()}
	b.members[m.Node] = m
	b.Members = append(b.Members, m)
	b.Bytes += r.LogBytes

	if r.Readiness == string(stele.Ready) {
		b.Ready++
	}
	for _, mv := range r.Moves {
		b.partition(mv.Group).move = mv
	}
	for _, machine := range r.Machines {
		b.Machines = append(b.Machines, machineRow{machine, m.Name})
	}
	for _, q := range r.Quarantine {
		b.Quarantine = append(b.Quarantine, quarantineRow{q, m.Name})
	}
}

// partition returns a placeholder for a group that the local metadata lacks.
func (b builder) partition(g storage.GroupID) *partition {
	if p := b.partitions[g]; p != nil {
		return p
	}
	return &partition{}
}

// member returns a placeholder for a node that the local metadata lacks.
func (b builder) member(id storage.NodeID) *member {
	m := b.members[id]
	if m == nil {
		m = &member{down: true}
		m.Name = id.String()
	}
	return m
}

func (t *topicRow) add(p *partition) {
	if p.State.Level > t.Health.Level {
		t.Health = p.State
		t.Affected = 0
	}
	if p.State == t.Health {
		t.Affected++
	}
	if !p.Known() {
		t.Incomplete = true
		return
	}
	t.Records += max(p.Report.End-p.Report.Start, 0)
	t.Bytes += p.Report.Bytes
	t.MessageIDs += p.Report.MessageIDs
}

func (b builder) addMove(p *partition) {
	target := p.place.Target
	if target == nil || target.Waits {
		return
	}
	row := moveRow{Move: p.move, Stuck: target.Stuck, Partition: p, Started: target.Started.Time().UTC()}
	if target.Adds() {
		row.To = b.member(target.Add.Node).badge()
	}
	for _, a := range p.place.Replicas {
		if a.Replica == target.Remove {
			row.From = b.member(a.Node).badge()
		}
	}
	b.Moves = append(b.Moves, row)
}

func (b builder) addQueues(t *topicRow) {
	rows := map[string]*queueRow{}
	for _, p := range t.partitions {
		if !p.Known() {
			continue
		}
		for _, q := range p.Report.Queues {
			row := rows[q.Name]
			if row == nil {
				row = &queueRow{status.Queue{Name: q.Name}, t.Name, len(t.partitions)}
				rows[q.Name] = row
				b.Queues = append(b.Queues, row)
			}

			row.Missing--
			row.Depth += q.Depth
			row.Leased += q.Leased
			row.Delayed += q.Delayed
			row.Acked += q.Acked
			row.DeadLettered += q.DeadLettered
			row.Letters = cmp.Or(row.Letters, q.Letters)
		}
	}
}
