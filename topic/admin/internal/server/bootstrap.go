package server

import (
	"context"
	"fmt"
	"io"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

type bootstrapIn struct {
	Expect int `param:"expect" help:"minimum <number> of nodes to wait for, not counting observers (default 3)"`
}

func bootstrapOp() *Op {
	o := unary("bootstrap", "POST /bootstrap", Change, (*Server).bootstrap,
		"create the cluster from the nodes that wait to join it\n"+
			"Run it once, for a new cluster or after the loss of every disk. It changes nothing if the nodes can discover an existing member. "+
			"Keep it out of start scripts: new nodes that discover only each other would create a second cluster.").
		command("init", printBootstrap).op()
	o.local = true
	return o
}

func (s *Server) bootstrap(ctx context.Context, in bootstrapIn) (api.BootstrapAnswer, error) {
	created, err := s.node.Bootstrap(ctx, stele.BootstrapOptions{Expect: in.Expect})
	return api.BootstrapAnswer{Created: created}, err
}

func printBootstrap(w io.Writer, _ bootstrapIn, a api.BootstrapAnswer) {
	if a.Created {
		fmt.Fprintln(w, "created the cluster")
	} else {
		fmt.Fprintln(w, "the cluster already exists; nothing was changed")
	}
}
