package peers

import (
	"context"
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/transport"
)

// The credential decides the role, and the node ID that a peer claims decides nothing. This file
// enforces it, and metadata.go filters what a user sees. It comes before checkEpoch, with which a member can fence this node, and
// before anything records a peer's address.

// Gate returns the node's gate, which the Kafka listener and the admin handler ask too.
func (n *Network) Gate() *permit.Gate { return n.cfg.Gate }

// requireMember denies what only members may do.
func (n *Network) requireMember(from transport.Peer, what string) error {
	if from.User == "" {
		return nil
	}
	return n.cfg.Gate.Deny(auth.Access{User: from.User, Via: auth.Client}, "only members may "+what)
}

// respondToUser responds to a call of a client that has a user, or returns a coded error if the user may not make it.
//
// It judges a call for a relay by the call inside. The target takes the origin for a client without
// a user, so it may be of any release.
func (n *Network) respondToUser(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	if !isClient(from.Node) {
		return nil, n.coded(n.requireMember(from, "use a member's node ID"))
	}

	inner := method
	innerReq := req
	codePrefix := ""
	if method == relayMethod {
		if e, body, err := unwrap(req); err == nil && e.hop == toRelay {
			inner = e.method
			innerReq = body
			codePrefix = relayedCode
		}
	}

	needs := n.cfg.Gate.Begin(from.User)
	n.classify(ctx, needs, inner, innerReq)
	if err := n.cfg.Gate.Admit(ctx, inner, needs); err != nil {
		return nil, codedError{err, codePrefix + codeOf(err)}
	}

	response, err := n.respondDirectly(ctx, from, method, req)
	if needs.ChecksResponse() && (err == nil || announcesParts(err)) {
		if err := n.cfg.Gate.AdmitResponse(ctx, inner, needs, response); err != nil {
			return nil, codedError{err, codePrefix + codeOf(err)}
		}
	}
	return response, err
}

// announcesParts reports whether the error of a call, which may be relayed, stands for a response that comes in parts.
func announcesParts(err error) bool {
	_, ok := parseSplitCode(strings.TrimPrefix(transport.RemoteErrorOf(err).Code, relayedCode))
	return ok
}

func (n *Network) classify(ctx context.Context, needs *permit.Needs, method string, req []byte) {
	row, listed := n.rpcs[method]
	overview := method == status.Method && string(req) != status.GraceRequest && n.cfg.Gate.Restricts()
	switch p := n.parts.Load(); {
	case row.users && !overview:
		needs.Anyone()
	case listed && !overview:
		needs.MembersOnly()
	case p != nil && overview:
		needs.Meta = p.Meta
		needs.Overview()
	case p != nil && method == metastore.MethodPropose:
		needs.Meta = p.Meta
		needs.AnyRule()
		metastore.Classify(needs, req)
	case p != nil:
		needs.Meta = p.Meta
		n.cfg.Classify(ctx, needs, method, req)
	case membership.Calls()[method] > 0, metastore.Calls()[method] > 0 && method != metastore.MethodPropose:
		needs.MembersOnly() // waiting for this node to start would not help
	default:
		needs.Fail(raftlog.Retry(fmt.Errorf("%w: it is not a member yet", n.cfg.ErrNotReady)))
	}
}
