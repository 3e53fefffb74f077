package topic

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/send"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

const (
	// superviseEvery is the interval at which leaders start missing feature servers and trim
	// logs that hold no records.
	superviseEvery = 2 * time.Second
	// superviseAll is the number of passes after which partitions without features
	// are checked again although no leadership has changed and no server has started.
	superviseAll = 30
)

// A serverKey identifies a feature's server in one term.
type serverKey struct {
	replica *replica
	term    storage.Term
	id      ext.ID
}

// extLeader implements ext.Leader.
type extLeader struct {
	serverKey
	m        *Manager
	lifetime context.Context // ends with the leadership
	server   ext.Server
}

// activeTerm returns the term in which r leads and has applied all earlier entries.
func (r *replica) activeTerm() (storage.Term, error) {
	lead := r.Lead.Load()
	if !lead.Role.IsLeader() {
		return 0, &raftlog.NotLeaderError{
			Group:  r.Where().Group,
			Leader: lead.Leader,
			Node:   local.NodeOf(r.Where(), lead.Leader),
		}
	}

	if lead.Role == raftlog.RoleLeaderStarting {
		return 0, ErrNotReadable
	}
	_, err := r.part.HighWatermark()
	return lead.Term, err
}

// leader returns a feature's server on r, starting it if necessary.
func (h extHost) leader(r *replica, id ext.ID) (*extLeader, error) {
	term, err := r.activeTerm()
	if err != nil {
		return nil, err
	}

	key := serverKey{r, term, id}
	x := &h.m.ext
	if l, ok := x.running.Load(key); ok {
		return l.(*extLeader), nil
	}

	// Load the partition's state now, because View cannot report an error.
	if err := r.part.ViewState(func(*partition.State) {}); err != nil {
		return nil, err
	}

	x.Lock()
	defer x.Unlock()
	if l, ok := x.running.Load(key); ok {
		return l.(*extLeader), nil
	}
	newServer := x.newServer[id]
	if id == ext.Mirrors { // every member is a destination, whether or not its host imports package mirror
		newServer = h.m.newMirrorServer
	}
	if newServer == nil {
		return nil, errNoServer
	}

	lifetime, cancel := context.WithCancel(h.m.lifetime)
	l := &extLeader{serverKey: key, m: h.m, lifetime: lifetime}
	l.server = newServer(l)
	x.running.Store(key, l)
	x.started.Store(true)

	started := h.Go(func() {
		defer x.running.Delete(key)
		h.Go(func() { l.awaitEnd(); cancel() })
		l.server.Run(lifetime)
		<-lifetime.Done()
	})
	if !started {
		cancel()
	}
	return l, nil
}

// leaderWithoutServer returns r as the leader of a feature that runs no goroutine, and needs a cluster version.
func (m *Manager) leaderWithoutServer(r *replica, id ext.ID, version uint64) (*extLeader, error) {
	term, err := r.activeTerm()
	if err != nil {
		return nil, err
	}
	if err := m.cfg.Meta.Require(version); err != nil {
		return nil, raftlog.Retry(err) // the caller's metadata is ahead
	}

	return &extLeader{
		serverKey: serverKey{r, term, id},
		m:         m,
		lifetime:  m.lifetime,
	}, r.part.ViewState(func(*partition.State) {})
}

func (l *extLeader) awaitEnd() {
	for r := l.replica; ; {
		changed := r.Changed.Wait()
		if lead := r.Lead.Load(); !lead.Role.IsLeader() || lead.Term != l.term || r.shut.Load() || r.Ending.Load() {
			return
		}
		select {
		case <-changed:
		case <-r.part.Done():
			return
		case <-l.lifetime.Done():
			return
		}
	}
}

func (l *extLeader) handle(ctx context.Context, req []byte) ([]byte, error) {
	if l.lifetime.Err() != nil {
		return nil, raftlog.ErrLeadershipLost
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.lifetime, cancel)()

	response, err := l.server.Handle(ctx, req)
	if err == nil || l.lifetime.Err() == nil || raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
		return response, err
	}

	if request.IsUnknown(err) { // the caller did not cancel, so it must not see context.Canceled
		return nil, raftlog.Unknown(raftlog.ErrLeadershipLost)
	}
	return nil, raftlog.ErrLeadershipLost
}

func (l *extLeader) Partition() ext.Partition {
	return ext.Partition{Incarnation: l.replica.Incarnation, Index: l.replica.Partition}
}

func (l *extLeader) Term() storage.Term { return l.term }

func (l *extLeader) Propose(ctx context.Context, command []byte) (any, error) {
	if len(command) > batch.MaxCommand {
		return nil, &TooLargeError{Record: -1, Size: len(command), Max: batch.MaxCommand}
	}
	if ctx.Err() != nil {
		return nil, raftlog.Retry(ctx.Err())
	}

	entry := batch.NewCommand(l.replica.Incarnation, l.id, command, l.replica.now())
	if err := l.m.cfg.limit().CheckEntry(len(entry)); err != nil {
		return nil, err
	}

	// Count first, so that a freeze either refuses the command or waits for it. The final point itself may need holds.
	l.replica.commands.Add(1)
	if l.id != ext.Holds && l.m.archiving.Frozen.Load() {
		l.replica.commands.Add(-1)
		return nil, partition.ErrFrozen
	}

	done := make(chan raftlog.Proposal, 1)
	l.replica.Group.ProposeIn(l.term, entry, func(p raftlog.Proposal) {
		l.replica.commands.Add(-1)
		done <- p
	})

	select {
	case p := <-done:
		if p.Err != nil {
			return nil, p.Err
		}
		return p.Result.Value, l.m.reopen(l.replica, p.Result.Err)
	case <-ctx.Done():
		return nil, raftlog.UnknownCause(ctx)
	}
}

func (l *extLeader) Barrier(ctx context.Context) error {
	if _, err := l.replica.Group.ReadIndex(ctx); err != nil {
		return request.ReadError(err)
	}
	if s := l.replica.Group.Status(); s.Term != l.term || !s.Role.IsLeader() {
		return raftlog.ErrLeadershipLost // ReadIndex also succeeds on a follower
	}
	return nil
}

func (l *extLeader) View(f func(ext.Machine)) {
	_ = l.replica.part.ViewState(func(s *partition.State) { f(s.Machine(l.id)) }) // already loaded
}

func (l *extLeader) Changed() <-chan struct{} { return l.replica.part.Changed() }

func (l *extLeader) Serving() bool {
	term, err := l.replica.activeTerm()
	return err == nil && term == l.term && l.m.refuses(l.replica) == nil
}

func (l *extLeader) Bounds() (start, end storage.Offset, err error) { return l.replica.part.Bounds() }

func (l *extLeader) Fetch(from storage.Offset, maxBytes int) ([]byte, error) {
	f, err := l.replica.part.Fetch(partition.FetchRequest{From: from, MaxBytes: maxBytes}, nil)
	return f.Data, err
}

// supervise periodically starts the feature servers that no request has started on this node's
// leaders. The next pass retries whatever fails.
func (h extHost) supervise() {
	ticker := time.NewTicker(superviseEvery)
	defer ticker.Stop()

	var rota local.Rota[*replica]
	var led <-chan struct{}
	for pass := 0; ; pass++ {
		select {
		case <-ticker.C:
		case <-h.m.lifetime.Done():
			return
		}

		previous := led
		led = h.m.led.Wait()
		fullPass := h.m.ext.started.Swap(false) || pass%superviseAll == 0 || notify.Closed(previous)
		rota.Pass(fullPass, h.m.allReplicas, h.superviseReplica)
	}
}

// superviseReplica reports whether r is a leader that has, or may have, feature state.
func (h extHost) superviseReplica(r *replica) bool {
	if !r.Leads() || h.m.lifetime.Err() != nil || notify.Closed(r.part.Done()) {
		return false
	}
	if r.shut.Load() {
		return true // an undelete changes no leadership, so it causes no full pass
	}

	ids, err := r.part.Features()
	ids = h.m.withFanout(r, r.withoutIdleMirrors(ids))
	if len(ids) == 0 {
		return err != nil
	}
	if t, staged := h.m.cfg.Meta.StagedTopic(r.Name); staged && t.Incarnation == r.Incarnation {
		return true // imported state waits until the restore is complete
	}

	for _, id := range ids {
		if id == ext.Holds {
			h.m.expireLeases(r)
		} else {
			_, _ = h.leader(r, id)
		}
	}

	if entry := r.part.TrimDue(); entry != nil {
		_ = r.part.Enqueue(entry, func(error) {})
	}
	return true
}

func (l *extLeader) Append(ctx context.Context, encoded, span []byte) error {
	b, _, err := batch.Read(encoded)
	if err != nil {
		return err
	}
	if b.Kind() != record.KindData || b.HasClauses() || b.Producer().ID != 0 {
		return batch.Corrupt("a relayed batch must hold plain records without a producer")
	}

	clause := batch.ClauseRelay
	if l.id == ext.Fanout {
		clause = batch.ClauseFanout
	} else if err := l.replica.deliveries.Wait(ctx); err != nil {
		return err
	}

	if queues, ok := l.queueServer().(ext.Expecter); ok && len(encoded) <= send.SmallRequest {
		done := queues.Expect(int(b.Count()))
		defer func() { done(err == nil) }()
	}

	_, err = l.replica.append(ctx, b.WithClause(clause, span).Bytes())
	return l.m.reopen(l.replica, err)
}

// queueServer returns the server of the partition's queues in this term, or nil.
func (l *extLeader) queueServer() ext.Server {
	if queues, ok := l.m.ext.running.Load(serverKey{l.replica, l.term, ext.Queues}); ok {
		return queues.(*extLeader).server
	}
	return nil
}

// withFanout adds ext.Fanout to the features of a partition of an attached topic. Its
// server must start even if the caller of Attach or AddPartitions never reached it.
func (m *Manager) withFanout(r *replica, ids []ext.ID) []ext.ID {
	if _, all := m.cfg.Meta.Attachments(r.Incarnation); len(all) > 0 && !slices.Contains(ids, ext.Fanout) {
		return append(ids, ext.Fanout)
	}
	return ids
}

func (l *extLeader) AwaitClose() storage.Offset {
	select {
	case <-l.replica.part.Done():
	case <-l.m.lifetime.Done():
	}
	return l.replica.part.LastHighWatermark()
}

// seal seals a partition that r leads. A parent topic's fan-out server reports the records that
// its children lose, so seal starts it if the leader is new or a grace period has stopped it.
func (h extHost) seal(ctx context.Context, r *replica) error {
	if ids, _ := r.part.Features(); r.Leads() && slices.Contains(ids, ext.Fanout) {
		if err := h.m.barrier(ctx); err != nil { // the server must see the deletion
			return err
		}
		if _, err := h.leader(r, ext.Fanout); err != nil && !errors.Is(err, errNoServer) {
			return err
		}
	}
	return r.seal(ctx)
}
