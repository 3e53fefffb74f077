package peers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// noResponseError explains to an operator why a bootstrap or join request got no response. It
// describes only what this side observed. A peer of another cluster reveals nothing, so the
// exact cause may be unknown.
type noResponseError struct {
	text string
	err  error
}

func (e *noResponseError) Error() string { return e.text }
func (e *noResponseError) Unwrap() error { return e.err }

// explain adds a likely cause and remedy to the error of a call to addr.
func explain(ctx context.Context, cluster, addr string, err error) error {
	if err == nil {
		return nil
	}
	var refused *transport.HandshakeError
	var dial *net.OpError
	text := ""
	switch {
	case errors.As(err, &refused):
		text = addr + " " + describeHandshake(cluster, refused)
	case closed(err):
		text = fmt.Sprintf("%s closed the connection: check that it is a node of cluster %q, and that both sides or neither use TLS",
			addr, cluster)
	case ctx.Err() != nil:
		text = addr + " did not respond in time"
	case errors.As(err, &dial) && dial.Op == "dial":
		text = addr + " cannot be reached: " + dial.Error()
	default:
		return err
	}
	return &noResponseError{text, err}
}

// Refused reports whether the error of a bootstrap or join request says that a peer runs, and does not accept
// this node.
func Refused(err error) bool {
	_, handshake := errors.AsType[*transport.HandshakeError](err)
	_, response := errors.AsType[*transport.RemoteError](err)
	beforeRequest := errors.Is(err, transport.ErrUnreachable) // later, a peer that crashes closes the connection too
	return handshake || (closed(err) && beforeRequest) || (response && raftlog.OutcomeOf(err) == raftlog.OutcomeRefused)
}

func closed(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) }

// describeHandshake describes a failed handshake.
func describeHandshake(cluster string, h *transport.HandshakeError) string {
	because := ""
	if h.Err != nil {
		because = ": " + h.Err.Error()
	}
	switch h.Reason {
	case transport.RefusedSilently, transport.RefusedCluster:
		return fmt.Sprintf("responded, but not as a member of cluster %q: "+
			"check the cluster's name, the secret and the certificates on both nodes%s", cluster, because)
	case transport.RefusedSecret:
		return "responded, but authentication failed: the secret must be the same on all nodes" + because
	case transport.RefusedTLS:
		return "responded, but the TLS handshake failed: check the certificates on both nodes" + because
	case transport.RefusedProtocol:
		return "responded with an unknown protocol: check that the address is that of a Stele node" + because
	case transport.RefusedName:
		return "responded with an unexpected node name" + because
	}
	return fmt.Sprintf("rejected the handshake: %v%s", h.Reason, because)
}
