package peers

import (
	"context"

	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/raftlog"
)

// report returns the node's report. Any client may ask for it, so clients get no error of a handler or
// state machine, which can hold a record.
func (n *Network) report(_ context.Context, q request) ([]byte, error) {
	if string(q.body) == status.GraceRequest {
		return status.Report{DeleteGrace: n.cfg.DeleteGrace}.Encode()
	}
	if string(q.body) == status.BriefRequest && !isClient(q.from.Node) {
		brief := n.cfg.Brief()
		return status.Report{Facts: brief.Facts, Activity: brief.Activity, Machines: brief.Machines}.Encode()
	}

	r := n.cfg.Report()
	if isClient(q.from.Node) {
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
func (n *Network) takeProblems(_ context.Context, q request) ([]byte, error) {
	r, err := status.Decode(q.body)
	if err != nil {
		return nil, raftlog.Refused(err)
	}
	n.cfg.Problems.SetClient(q.from.User, q.from.Node, r.Problems)
	return nil, nil
}
