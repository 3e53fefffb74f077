package topic

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/partition"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

// patience is how long a reader waits for the replica on this node to answer,
// or to catch up with what it has seen elsewhere, before it asks another node.
const patience = 200 * time.Millisecond

// fetch returns records from the reader's offset on, at least one, in a buffer
// that it uses again. It waits until ctx ends.
func (r *Reader) fetch(ctx context.Context, maxBytes int) (partition.Fetched, error) {
	if ctx == nil {
		return partition.Fetched{}, request.Explain(ctx, ErrNoContext, "read %v", r)
	}
	ctx, end := r.m.trace.Begin(ctx, request.Operation{Name: OpFetch, Topic: r.name, Partition: int(r.address.Partition), Bytes: maxBytes})
	ctx, cancel := request.Bind(ctx, r.life)
	defer cancel()
	f, err := r.await(ctx, maxBytes)
	err = request.Explain(ctx, err, "read %v from offset %d on", r, r.next)
	end(err)
	return f, err
}

func (r *Reader) await(ctx context.Context, maxBytes int) (partition.Fetched, error) {
	var b backoff.Request
	var last error
	for {
		if err := r.closed(ctx); err != nil {
			return partition.Fetched{}, request.WithReason(err, last)
		}
		req := partition.FetchRequest{From: r.next, MaxBytes: maxBytes, Seen: r.HighWatermark()}
		f, err := r.fetchHere(ctx, req)
		switch {
		case err == nil && len(f.Data) == 0 && r.closed(ctx) == nil:
			f, err = r.compare(ctx, req)
		case err != nil && !final(err):
			f, err = r.fetchAway(ctx, req)
		}
		if err == nil {
			err = checkFetched(f, r.next)
		}
		if err == nil {
			err = batch.CheckDeletes(&r.deletes, r.next, f.Data)
		}
		switch {
		case err == nil:
			r.seen.Store(int64(max(r.HighWatermark(), f.HighWatermark)))
			if len(f.Data) > 0 {
				return f, nil
			}
		case final(err):
			var out *OutOfRangeError
			if errors.As(err, &out) { // perhaps from another node, without names
				err = r.outOfRange(out.Offset, out.Start, out.End)
			}
			return partition.Fetched{}, err
		default:
			if ctx.Err() == nil {
				last = r.m.orLost(r.place, err)
			}
			b.Wait(ctx, r.m.cfg.Clock, nil)
		}
	}
}

// compare asks another node after a wait in vain for records on this one: a
// replica whose disk hangs, or that is cut off, does not know that it is behind.
// All others are asked in turn, because they may be as well. Where no other one
// answers, there is nothing new; nor is it waited for when the one here moves.
func (r *Reader) compare(ctx context.Context, req partition.FetchRequest) (partition.Fetched, error) {
	nothing := partition.Fetched{Next: req.From, HighWatermark: r.HighWatermark()}
	replica := r.m.replica(r.address)
	if replica == nil {
		return nothing, nil
	}
	moved := replica.part.Changed()
	if end, err := replica.part.HighWatermark(); err != nil || end > req.From {
		return nothing, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		select {
		case <-moved:
			cancel()
		case <-ctx.Done():
		}
	})
	f, err := r.fetchFrom(ctx, req, 0)
	cancel()
	watch.Wait()
	if err != nil && !final(err) {
		return nothing, nil
	}
	r.behind = err == nil && len(f.Data) > 0
	r.away++
	return f, err
}

// fetchHere asks the replica on this node. It waits for records, and much less
// for the replica itself, or not at all as long as that is known to be behind.
func (r *Reader) fetchHere(ctx context.Context, req partition.FetchRequest) (partition.Fetched, error) {
	replica := r.m.replica(r.address)
	if replica == nil {
		return partition.Fetched{}, ErrNoReplica
	}
	timer := r.m.cfg.Clock.NewTimer(patience)
	defer timer.Stop()
	ctx, cancel := clock.WithTimeout(ctx, r.m.cfg.Clock, r.m.cfg.FetchWait)
	defer cancel()
	for {
		changed := replica.part.Changed()
		f, err := replica.fetch(ctx, req, r.buf)
		r.buf = f.Buf
		var behind *BehindError
		switch {
		case err == nil:
			r.behind = false
			if len(f.Data) > 0 {
				r.m.stats.fetchedLocal.Add(1)
			}
			return f, nil
		case r.behind:
			return partition.Fetched{}, err
		case !errors.As(err, &behind) && !errors.Is(err, ErrNotReadable):
			return partition.Fetched{}, err
		}
		select {
		case <-changed:
		case <-timer.C():
			r.behind = true
			return partition.Fetched{}, err
		case <-ctx.Done():
			return partition.Fetched{}, err
		}
	}
}

// fetchAway asks another node, which holds the question for a while.
func (r *Reader) fetchAway(ctx context.Context, req partition.FetchRequest) (partition.Fetched, error) {
	wait := r.m.cfg.FetchWait
	if r.m.replica(r.address) != nil {
		wait = patience // the one here is to have its turn soon
	}
	return r.fetchFrom(ctx, req, wait)
}

// fetchFrom asks another node, which holds the question for as long as wait.
func (r *Reader) fetchFrom(ctx context.Context, req partition.FetchRequest, wait time.Duration) (partition.Fetched, error) {
	node := r.elsewhere()
	if node == 0 {
		return partition.Fetched{}, ErrNoReplica
	}
	body := encodeFetch(r.address, fetchCall{req, uint32(wait.Milliseconds())})
	response, err := r.m.call(ctx, node, wire.MethodFetch, body, wait)
	var f partition.Fetched
	if err == nil {
		f, err = decodeFetched(response)
	}
	if err != nil {
		r.away++ // another one next time
		if follower, ok := errors.AsType[*raftlog.NotLeaderError](err); ok && follower.Node != 0 {
			r.m.noteRoute(r.address, r.place, node, err)
			r.away = 0 // the leader
		}
		return partition.Fetched{}, request.ReadError(err)
	}
	if len(f.Data) > 0 {
		r.m.stats.fetchedAway.Add(1)
	}
	return f, nil
}

// elsewhere returns the node to ask: at first where the leader is believed to
// be, then one after the other; 0: this node alone holds the partition.
func (r *Reader) elsewhere() storage.NodeID {
	place := r.m.current(r.address, r.place)
	nodes := make([]storage.NodeID, 0, len(place.Replicas)+1)
	if to := r.m.leaderOf(r.address, place); to.here == nil && to.node != 0 {
		nodes = append(nodes, to.node)
	}
	for _, at := range place.Replicas {
		if at.Node != r.m.cfg.Node && (len(nodes) == 0 || at.Node != nodes[0]) {
			nodes = append(nodes, at.Node)
		}
	}
	if len(nodes) == 0 {
		return 0
	}
	return nodes[r.away%len(nodes)]
}

// skipDownNodes advances past the nodes that the metadata list as down. A call to one of
// them may take its whole timeout, in which the reader would miss new records.
func (r *Reader) skipDownNodes() {
	for range r.m.current(r.address, r.place).Replicas {
		if m, ok := r.m.cfg.Meta.Member(r.elsewhere()); !ok || !m.Liveness.Down() {
			return
		}
		r.away++
	}
}

// query asks a replica what it shows.
type query struct {
	linearizable bool  // not less than what any replica had shown before the call
	searches     bool  // for the first offset of the stamp or a later one; linearizable
	stamp        int64 // ms
}

// request makes the call of another node that asks the same.
func (q query) request(a address) (method string, request []byte, decode func([]byte) (offsets, error)) {
	switch {
	case q.searches:
		return wire.MethodSince, wire.EncodeSince(a, q.stamp), wire.DecodeSinceIs
	case q.linearizable:
		return wire.MethodOffsets, a.Append(nil, wire.FlagLinearizable), wire.DecodeOffsets
	}
	return wire.MethodOffsets, a.Append(nil, 0), wire.DecodeOffsets
}

// offsets returns what a replica shows, until ctx ends.
func (r *Reader) offsets(ctx context.Context, q query) (offsets, error) {
	ctx, cancel := request.Bind(ctx, r.life)
	defer cancel()
	var b backoff.Request
	var last error
	for {
		if err := r.closed(ctx); err != nil {
			return offsets{}, request.WithReason(err, last)
		}
		o, err := r.offsetsHere(ctx, q)
		if err == nil {
			return o, nil
		}
		if node := r.elsewhere(); node != 0 {
			method, req, decode := q.request(r.address)
			var response []byte
			response, err = r.m.call(ctx, node, method, req, 0)
			if err == nil {
				o, err = request.DecodeWith(decode, response)
			}
			if err == nil {
				return o, nil
			}
			r.away++
		}
		if final(err) {
			return offsets{}, err
		}
		if ctx.Err() == nil {
			last = r.m.orLost(r.place, err)
		}
		b.Wait(ctx, r.m.cfg.Clock, nil)
	}
}

func (r *Reader) offsetsHere(ctx context.Context, q query) (offsets, error) {
	replica := r.m.replica(r.address)
	switch {
	case replica == nil:
		return offsets{}, ErrNoReplica
	case replica.Ending.Load():
		return offsets{}, ErrTopicDeleted
	case replica.shut.Load():
		return offsets{}, request.ErrUndeleting
	}
	ctx, cancel := clock.WithTimeout(ctx, r.m.cfg.Clock, r.m.cfg.CallTimeout)
	defer cancel()
	o, err := replica.offsets(ctx, q.linearizable)
	if err == nil && q.searches {
		err = replica.part.Since(&o, q.stamp)
	}
	if err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown {
		err = request.ReadError(err)
	}
	return o, err
}
