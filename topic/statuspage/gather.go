package statuspage

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/status"
)

// reportTimeout bounds the wait for another member's report.
const reportTimeout = 1500 * time.Millisecond

// A survey is the local metadata and every member's report.
type survey struct {
	cluster, self string
	topics        []stele.Topic
	responses     []response
	archive       *status.Archive // nil if there is none
}

type response struct {
	stele.Member
	status.Report
	err error // why there is no report
}

func gather(ctx context.Context, node *stele.Node) survey {
	ctx, cancel := clock.WithTimeout(ctx, clock.System(), reportTimeout)
	defer cancel()
	source, members := node.Internals().Status(), node.Members()
	if !source.Client && !slices.ContainsFunc(members, func(m stele.Member) bool { return m.Node == source.Node }) {
		var self stele.Member // joining or removed
		self.Node, self.Name, self.Addr = source.Node, node.Name(), node.Addr()
		members = append(members, self)
	}
	responses := make([]response, len(members))
	var calls sync.WaitGroup
	for i, m := range members {
		r := &responses[i]
		r.Member = m
		calls.Go(func() { r.Report, r.err = source.Ask(ctx, m.Node) })
	}
	calls.Wait()
	return survey{source.Cluster, node.Name(), source.Topics, responses, node.Internals().Backups().Archive}
}
