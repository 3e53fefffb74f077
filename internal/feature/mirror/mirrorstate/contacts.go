package mirrorstate

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/since"
)

// Every stream reports every ten minutes, which is too often for a log entry each. A leader therefore keeps the reports
// in memory, and saves them together every hour. It commits one at once only if it says why a stream has stopped, or that
// it runs again. A new leader thus starts with contacts that are at most about an hour old, and senders soon renew them.

const (
	// firstSave is how long a new leader waits for all senders to report. A whole saveEvery could exceed each of its terms.
	firstSave = 15 * time.Minute
	saveEvery = time.Hour
	// saveLocalEvery applies to a sender on the leader's own node, as with a Pull on a device. It reports whenever
	// the node starts, and the device's card would wear.
	saveLocalEvery = 24 * time.Hour

	// maxUrgent bounds the reports of one stream that are committed at once between two saves. Two clones that share a name
	// contradict each other for ever.
	maxUrgent = 4
	// reportsPerSave keeps a command far below the smallest size limit of a transport.
	reportsPerSave = 512
)

// A contact is what a leader has last heard about a stream in its term.
type contact struct {
	Report
	local  bool // the sender runs on the leader's node
	urgent int  // how many of its reports were committed at once since the last save
}

// localSender is the key of a context value: the metadata store of the node on which a report's sender runs. It does not
// cross the network.
type localSender struct{}

// Changes reports whether r says more than a new contact and lag.
func (r Report) Changes(stored Report) bool {
	return r.Reason != stored.Reason || r.DivergedAt != stored.DivergedAt
}

// isDue reports whether a save includes c.
func (c contact) isDue(stored Report) bool {
	if c.local && !c.Changes(stored) {
		return c.Contact-stored.Contact >= saveLocalEvery.Milliseconds()
	}
	return c.Report != stored
}

func (s *Server) now() int64 { return s.env.Time.Now().UnixMilli() }

func (s *Server) serveReport(ctx context.Context, d *codec.Decoder, sender Stream) (Reply, error) {
	id := sender.ID()
	reports := readReports(d)
	if len(reports) != 1 || reports[0].id != id {
		d.Failf("a report must be about the stream that has signed it")
	}
	if err := d.End(); err != nil {
		return Reply{}, err
	}

	report := reports[0]
	report.Contact = s.now()
	if urgent := s.hear(report, ctx.Value(localSender{}) == s.env.Meta); urgent {
		if _, err := s.leader.Propose(ctx, encodeReports(report)); err != nil {
			return Reply{}, err
		}
	}
	return find(s.leader, id), nil
}

// hear remembers a report, and says whether to commit it at once.
func (s *Server) hear(r streamReport, local bool) (urgent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Only open streams take memory, which MaxStreams thus bounds.
	stored := find(s.leader, r.id)
	if !stored.Open {
		return false
	}

	c := s.contacts[r.id]
	c.Report = r.Report
	c.local = local
	urgent = r.Changes(stored.Report) && c.urgent < maxUrgent
	if urgent {
		c.urgent++
	}
	s.contacts[r.id] = c
	return urgent
}

// hearOldSender notes a request from a sender that cannot report. Such a sender asks its home for its mark while it is idle.
func (s *Server) hearOldSender(id ID) {
	s.amend(id, func(last Report) Report {
		return Report{
			Contact:    s.now(),
			Lag:        LagUnknown,
			DivergedAt: last.DivergedAt,
		}
	})
}

// beginStream prepares for a stream that is about to be opened.
func (s *Server) beginStream(ctx context.Context, stream Stream) {
	// It may have been forgotten in this term, and must not inherit the reason for which it had stopped.
	s.mu.Lock()
	delete(s.contacts, stream.ID())
	s.mu.Unlock()

	// Its source was probably wiped or restored. A relative that still runs says so with its next report.
	var relatives *State
	s.leader.View(func(m ext.Machine) { relatives = m.(*State).Relatives(stream) })

	var outdated []ID
	for id := range relatives.streams {
		s.amend(id, asReplaced)
		if stored := find(s.leader, id).Report; stored != (Report{}) && stored.Reason != replaced {
			outdated = append(outdated, id)
		}
	}

	// The next leader would otherwise take the old lags and reasons for those of the new stream's source.
	s.commit(ctx, outdated)
}

func asReplaced(last Report) Report {
	return Report{
		Contact:    last.Contact,
		Lag:        LagUnknown,
		Reason:     replaced,
		DivergedAt: last.DivergedAt,
	}
}

// amend replaces the last report about a stream, if that is open.
func (s *Server) amend(id ID, change func(last Report) Report) {
	s.mu.Lock()
	defer s.mu.Unlock()

	stored := find(s.leader, id)
	if !stored.Open {
		return
	}

	c, heard := s.contacts[id]
	if !heard {
		c.Report = stored.Report
	}
	c.Report = change(c.Report)
	s.contacts[id] = c
}

// withLastReport returns r with the report that may not be saved yet.
func (s *Server) withLastReport(r Reply) Reply {
	s.mu.Lock()
	defer s.mu.Unlock()

	if c, heard := s.contacts[r.Stream.ID()]; heard {
		r.Report = c.Report
	}
	return r
}

// current returns a copy of the state with the reports that may not be saved yet.
func (s *Server) current() *State {
	var state State
	s.leader.View(func(m ext.Machine) {
		state = *m.(*State)
		state.streams = maps.Clone(state.streams)
		state.reports = maps.Clone(state.reports)
	})

	s.mu.Lock()
	defer s.mu.Unlock()
	for id, c := range s.contacts {
		state.report([]streamReport{{id, c.Report}})
	}
	return &state
}

// save commits the reports that are due.
func (s *Server) save(ctx context.Context) {
	due := s.beginSave()
	if s.env.Meta.ClusterVersion() >= since.MirrorReports {
		s.commit(ctx, due)
	}
}

// commit commits the last reports about some streams. The next save repeats what fails.
func (s *Server) commit(ctx context.Context, ids []ID) {
	for some := range slices.Chunk(ids, reportsPerSave) {
		if _, err := s.leader.Propose(ctx, encodeReports(s.lastReports(some)...)); err != nil {
			return
		}
	}
}

// beginSave returns the streams whose reports are due. It drops those that were forgotten, and renews maxUrgent.
func (s *Server) beginSave() (due []ID) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for id, c := range s.contacts {
		stored := find(s.leader, id)
		if !stored.Open {
			delete(s.contacts, id)
			continue
		}

		c.urgent = 0
		s.contacts[id] = c
		if c.isDue(stored.Report) {
			due = append(due, id)
		}
	}
	return due
}

// lastReports is called just before each proposal, so that a slow save does not undo an urgent report.
func (s *Server) lastReports(ids []ID) (reports []streamReport) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, id := range ids {
		if c, heard := s.contacts[id]; heard {
			reports = append(reports, streamReport{id, c.Report})
		}
	}
	return reports
}
