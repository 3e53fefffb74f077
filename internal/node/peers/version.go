package peers

import (
	"context"
	"errors"

	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// Nodes of different releases communicate during an upgrade. Components encode requests in
// their newest format, and membership.OlderForm converts one to an older format, if there is
// one. The format of each call is chosen here:
//
//	the member has announced a version    that version's format
//	otherwise                             the newest; if it is rejected, the older
//	                                      format, within the same attempt
//
// A node rejects an unknown format with the code "unsupported". Releases of cluster version 1
// refuse it as malformed instead, so any refusal triggers the fallback. That is safe because a
// refused request has no effect.
//
// A rejected request without an older format fails with *metastore.UnsupportedError.
const codeUnsupported = "unsupported"

// codeOf returns the wire code of an error: "unsupported", or its outcome.
func codeOf(err error) string {
	if e := (*metastore.UnsupportedError)(nil); errors.As(err, &e) {
		return codeUnsupported
	}
	return raftlog.OutcomeOf(err).String()
}

// firstVersion is the cluster version whose request formats every release reads.
const firstVersion = 1

// encodings returns the encoding of req to send first, and the fallback, if any. announced returns
// the peer's version, or 0. It is called only for methods with an older format, so produce and
// fetch requests stay cheap.
func encodings(announced func() uint64, method string, req []byte) (first, then []byte) {
	older, has := membership.OlderForm(firstVersion, method, req)
	switch {
	case !has:
		return req, nil
	case announced() == firstVersion:
		return older, nil
	}
	return req, older
}

// callCompatible makes a call in a format that the peer supports, if there is one.
func (n *Network) callCompatible(ctx context.Context, to raftlog.NodeID, addr, method string, req []byte) ([]byte, error) {
	first, then := encodings(func() uint64 { return n.announced(addr) }, method, req) // before the transport owns req
	answer, err := n.call(ctx, to, addr, method, first)
	var remote *transport.RemoteError
	if then != nil && errors.As(err, &remote) && (remote.Code == codeUnsupported || remote.Code == raftlog.OutcomeRefused.String()) {
		return n.call(ctx, to, addr, method, then)
	}
	return answer, err
}

// announced returns the version that the member at addr supports, or 0 if it is unknown.
func (n *Network) announced(addr string) uint64 {
	p := n.parts.Load()
	if p == nil {
		return 0
	}
	for _, m := range p.Meta.Members() {
		if at, ok := n.Addr(m.Node); ok && at == addr && m.Liveness.Newest > 0 {
			return metastore.VersionOf(m.Liveness.Newest)
		}
	}
	return 0
}
