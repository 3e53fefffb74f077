package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/broker"
	"github.com/stelelog/stele/topic/internal/forward"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

// Calls are the calls and streams of this package, by the version of the cluster
// that they came with.
func Calls() map[string]uint64 {
	return map[string]uint64{
		wire.MethodProduce: 1, wire.MethodFetch: 1, wire.MethodOffsets: 1, wire.MethodSince: 1, wire.MethodSeal: 1,
		wire.MethodFill: 2, wire.MethodTransfer: 2, wire.MethodLeft: versionOfLeft,
		wire.MethodClock: 3, wire.MethodFrames: 3, wire.MethodAside: 3, wire.MethodSums: 3, wire.MethodClose: 3, wire.MethodTime: 3,
		methodFeature: 4, methodAwait: 4, forward.MethodForward: 4, forward.MethodCollect: 4,
		broker.Method: 4,
	}
}

// maxFetchBytes bounds what one answer to a reader holds, but for its first
// batch, in bytes.
const maxFetchBytes = 4 << 20

func (m *Manager) calls() map[string]func(context.Context, *replica, byte, []byte) ([]byte, error) {
	return map[string]func(context.Context, *replica, byte, []byte) ([]byte, error){
		wire.MethodProduce:  m.serveProduce,
		wire.MethodFetch:    m.serveFetch,
		wire.MethodOffsets:  m.serveOffsets,
		wire.MethodSince:    m.serveSince,
		wire.MethodSeal:     m.serveSeal,
		wire.MethodTransfer: m.serveTransfer,
		wire.MethodLeft:     m.serveLeft,
		wire.MethodClock:    m.serveClock,
		wire.MethodSums:     m.serveSums,
		wire.MethodClose:    m.serveClose,
		methodFeature:       m.serveFeature,
		methodAwait:         m.serveAwait,
	}
}

// HandleCall answers a call of another node's manager ("topic.*"). It calls no
// further node. What became of the call, errors included, is in the response;
// an error means that the call itself was wrong (Refused), or is not known to this
// build (*metastore.UnsupportedError), or that forwarded batches have no result yet
// (Unknown). The manager owns request.
func (m *Manager) HandleCall(ctx context.Context, from raftlog.NodeID, method string, req []byte) ([]byte, error) {
	if len(req) > 0 && req[0] > wire.Version {
		return nil, &metastore.UnsupportedError{Call: method, Cause: fmt.Errorf("version %d, this build knows %d", req[0], wire.Version)}
	}
	switch {
	case ctx == nil:
		return nil, fmt.Errorf("call of %v: %w", from, ErrNoContext)
	case method == forward.MethodForward:
		return m.forwarded.Forward(ctx, from, req)
	case method == forward.MethodCollect:
		return m.forwarded.Collect(ctx, from, req)
	case method == broker.Method:
		return m.brokerReport().Encode(), nil
	}
	serve := m.calls()[method]
	if serve == nil && method != wire.MethodTime {
		return nil, &metastore.UnsupportedError{Call: method}
	}
	a, flags, body, err := wire.DecodeAddress(req)
	if err != nil {
		return nil, fmt.Errorf("call of %v: %w", from, err)
	}
	if method == wire.MethodTime {
		return wire.EncodeClock(m.cfg.Clock.Now()), nil
	}
	ctx, cancel := request.Bind(ctx, m.life)
	defer cancel()
	r, err := m.serving(a)
	var response []byte
	if err == nil {
		response, err = serve(ctx, r, flags, body)
	}
	if err != nil {
		return request.EncodeError(err), nil
	}
	return response, nil
}

// serving returns the open replica of a partition, or why there is none.
func (m *Manager) serving(a address) (*replica, error) {
	if r := m.replica(a); r != nil {
		return r, nil
	}
	t, err := m.cfg.Meta.TopicByIncarnation(a.Incarnation)
	switch {
	case err == nil && t.State == metastore.TopicDeleted:
		return nil, ErrTopicDeleted
	case err == nil && int(a.Partition) < len(t.Partitions):
		if failed := m.failure(a); failed != nil {
			return nil, raftlog.Retry(fmt.Errorf("%w: %s", ErrNoReplica, failed.Error()))
		}
	}
	return nil, ErrNoReplica
}

func (m *Manager) serveProduce(ctx context.Context, r *replica, _ byte, body []byte) ([]byte, error) {
	term, batch, err := wire.DecodeProduce(body)
	if err != nil {
		return nil, err
	}
	if err := m.refusal(ctx, r); err != nil {
		return nil, err
	}
	if lead := r.Lead.Load(); lead.Term < term {
		// The caller has heard of a newer leader than this replica has.
		return nil, &raftlog.NotLeaderError{Group: r.Where().Group}
	}
	m.stats.served.Add(1)
	ctx, end := m.traceCommit(ctx, r, batch)
	base, err := r.append(ctx, batch)
	err = m.reopen(r, err)
	end(err)
	if err != nil {
		return nil, err
	}
	return wire.EncodeProduced(base), nil
}

// traceCommit tells of a batch that another node has sent.
func (m *Manager) traceCommit(ctx context.Context, r *replica, encoded []byte) (context.Context, func(error)) {
	if m.trace == nil {
		return ctx, request.Untraced
	}
	op := request.Operation{Name: OpCommit, Topic: r.part.Config().Topic, Partition: int(r.part.Config().Partition), Bytes: len(encoded), Leader: m.cfg.Node}
	if b, _, err := batch.Read(encoded); err == nil {
		op.Records = int(b.Count())
	}
	return m.trace.Begin(ctx, op)
}

func (m *Manager) serveFetch(ctx context.Context, r *replica, _ byte, body []byte) ([]byte, error) {
	call, err := decodeFetch(body)
	if err != nil {
		return nil, err
	}
	wait := min(time.Duration(call.waitMillis)*time.Millisecond, m.cfg.FetchWait)
	ctx, cancel := clock.WithTimeout(ctx, m.cfg.Clock, wait)
	defer cancel()
	buf := m.buffers.Get()
	defer m.buffers.Put(buf)
	f, err := r.fetch(ctx, call.FetchRequest, buf.Bytes)
	buf.Bytes = f.Buf
	if errors.Is(err, request.ErrUndeleting) {
		err = cmp.Or(m.refusal(ctx, r), err)
	}
	if err != nil {
		return nil, request.ReadError(err)
	}
	response := make([]byte, fetchedHead+len(f.Data))
	putFetched(response, f)
	copy(response[fetchedHead:], f.Data)
	return response, nil
}

func (m *Manager) serveOffsets(ctx context.Context, r *replica, flags byte, _ []byte) ([]byte, error) {
	if err := m.refusal(ctx, r); err != nil {
		return nil, err
	}
	o, err := r.offsets(ctx, flags&wire.FlagLinearizable != 0)
	if err != nil {
		return nil, err
	}
	return wire.EncodeOffsets(o), nil
}

func (m *Manager) serveSince(ctx context.Context, r *replica, _ byte, body []byte) ([]byte, error) {
	stamp, err := wire.DecodeSince(body)
	if err != nil {
		return nil, err
	}
	if err := m.refusal(ctx, r); err != nil {
		return nil, err
	}
	o, err := r.offsets(ctx, true)
	if err == nil {
		err = r.part.Since(&o, stamp)
	}
	if err != nil {
		return nil, err
	}
	return wire.EncodeSinceIs(o), nil
}

func (m *Manager) serveSeal(ctx context.Context, r *replica, _ byte, _ []byte) ([]byte, error) {
	if err := r.seal(ctx); err != nil {
		return nil, err
	}
	return wire.ResponseHead(0), nil
}

// call makes a call to another node and returns its response, the head of which
// is not read yet. It takes no longer than CallTimeout and extra.
func (m *Manager) call(ctx context.Context, to storage.NodeID, method string, request []byte, extra time.Duration) ([]byte, error) {
	ctx, cancel := clock.WithTimeout(ctx, m.cfg.Clock, m.cfg.CallTimeout+extra)
	defer cancel()
	response, err := m.cfg.Caller.Call(ctx, to, method, request)
	if err == nil {
		return response, nil
	}
	if cause := context.Cause(ctx); ctx.Err() != nil && errors.Is(cause, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: %w", cause, err)
	}
	err = fmt.Errorf("topic: %s at %v: %w", method, to, err)
	if raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown && !errors.Is(err, raftlog.ErrOutcomeUnknown) {
		err = raftlog.Unknown(err)
	}
	return nil, err
}
