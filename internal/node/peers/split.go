package peers

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// A response above the transport's limit is held by the responder, and collected in parts. Paging in
// each handler would not do: a client's copy of the metadata, a read of several keys and the state
// for a backup must each be of one moment.

var errResponseDropped = errors.New("stele: the response was dropped before all of its parts were collected")

// respond is like route, but replaces an oversized response with the error that announces its parts.
func (n *Network) respond(ctx context.Context, from transport.Peer, direct bool, method string, req []byte) ([]byte, error) {
	resp, err := n.route(ctx, from, direct, method, req)
	limit := n.Limit()
	fits := limit == msglimit.None || len(resp) <= int(limit)
	if err != nil || fits {
		return resp, err
	}

	err = fmt.Errorf("stele: the response has %d bytes, and the transport limits messages to %d", len(resp), limit)
	if len(resp) > msglimit.Full { // the built-in transport would not carry it either
		return nil, err
	}
	return nil, codedError{err, n.held.add(from, resp).code()}
}

// collect returns the response whose parts the error of a call announces. It returns any other error unchanged.
func (n *Network) collect(ctx context.Context, to raftlog.NodeID, addr string, failure error) ([]byte, error) {
	remote, ok := errors.AsType[*transport.RemoteError](failure)
	if !ok {
		return nil, failure
	}
	rest, ok := parseSplitCode(remote.Code)
	if !ok {
		return nil, failure
	}

	resp := make([]byte, 0, rest.bytes)
	for rest.bytes > 0 {
		part, err := n.call(ctx, to, addr, partMethod, rest.encode())
		if err == nil && (len(part) == 0 || len(part) > rest.bytes) {
			err = errMalformedPart
		}
		if err != nil {
			// The request was executed, so the outcome of this call must not be taken for its own.
			err = fmt.Errorf("collect a response from %s: %w: %v", addr, transport.ErrInterrupted, err)
			return nil, errors.Join(err, ctx.Err())
		}

		resp = append(resp, part...)
		rest.bytes -= len(part)
	}
	return resp, nil
}

// heldResponses holds the responses that callers have yet to collect. It is safe for concurrent use.
type heldResponses struct {
	maxBytes int           // of all; a single response may exceed it
	patience time.Duration // for a caller's next request

	mu  sync.Mutex
	all []*heldResponse // oldest first
}

type heldResponse struct {
	id     responseID
	owner  responseOwner
	data   []byte
	expiry *time.Timer
}

// A responseOwner is a user, or else a node.
type responseOwner struct {
	user string
	node uint64
}

// add holds a response for a peer.
func (h *heldResponses) add(to transport.Peer, data []byte) remainder {
	r := &heldResponse{owner: responseOwner{user: to.User}, data: data}
	if to.User == "" {
		r.owner.node = to.Node
	}
	_, _ = rand.Read(r.id[:]) // crypto/rand.Read never fails

	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = append(h.all, r)
	h.expireLaterLocked(r)
	for excess := h.excessLocked(); excess != nil; excess = h.excessLocked() {
		h.dropLocked(excess)
	}
	return remainder{id: r.id, bytes: len(data)}
}

// excessLocked returns the response to drop if too much is held, or nil. It is one of the owner who
// has most, who thus cannot crowd out others, and the newest, so that collections in progress finish.
func (h *heldResponses) excessLocked() (excess *heldResponse) {
	total := 0
	most := 0
	byOwner := map[responseOwner]int{}
	for _, r := range h.all {
		total += len(r.data)
		byOwner[r.owner] += len(r.data)
		if byOwner[r.owner] >= most {
			most = byOwner[r.owner]
			excess = r
		}
	}

	if total <= h.maxBytes || len(h.all) == 1 {
		return nil
	}
	return excess
}

// part serves partMethod. It drops a response with its last part.
func (h *heldResponses) part(req []byte, limit msglimit.Limit) ([]byte, error) {
	rest, err := decodeRemainder(req)
	if err != nil {
		return nil, err
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	i := slices.IndexFunc(h.all, func(r *heldResponse) bool { return r.id == rest.id })
	if i < 0 {
		return nil, errResponseDropped
	}
	r := h.all[i]
	if rest.bytes > len(r.data) {
		return nil, errMalformedPart
	}

	part := r.data[len(r.data)-rest.bytes:]
	if len(part) <= int(limit) {
		h.dropLocked(r)
		return part, nil
	}

	r.expiry.Stop()
	h.expireLaterLocked(r)
	return bytes.Clone(part[:limit]), nil // the transport owns what it is given
}

func (h *heldResponses) expireLaterLocked(r *heldResponse) {
	r.expiry = time.AfterFunc(h.patience, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.dropLocked(r)
	})
}

func (h *heldResponses) dropLocked(r *heldResponse) {
	r.expiry.Stop()
	h.all = slices.DeleteFunc(h.all, func(other *heldResponse) bool { return other == r })
}

// clear drops all responses.
func (h *heldResponses) clear() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for len(h.all) > 0 {
		h.dropLocked(h.all[0])
	}
}
