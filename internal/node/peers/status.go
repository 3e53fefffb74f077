package peers

import (
	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// report returns the node's report. Any client may ask for it, so clients get no error of a handler or
// state machine, which can hold a record.
func (n *Network) report(from transport.Peer, req []byte) ([]byte, error) {
	if string(req) == status.BriefRequest && !isClient(from.Node) {
		brief := n.cfg.Brief()
		return status.Report{Facts: brief.Facts, Machines: brief.Machines}.Encode()
	}

	r := n.cfg.Report()
	if isClient(from.Node) {
		for i := range r.Problems {
			r.Problems[i].Detail = ""
		}
		r.Histories = nil
		for _, l := range r.Leaders {
			for i := range l.Queues {
				l.Queues[i].Error = ""
			}
		}
		for i, m := range r.Machines {
			if m.Failure != "" {
				r.Machines[i].Failure = "only members get the error"
			}
		}
	}
	return r.Encode()
}

// takeProblems replaces the problems of a client.
func (n *Network) takeProblems(from transport.Peer, req []byte) error {
	r, err := status.Decode(req)
	if err != nil {
		return raftlog.Refused(err)
	}
	n.cfg.Problems.SetClient(from.User, from.Node, r.Problems)
	return nil
}
