package status

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// stragglerWait is the least time for which LongestGrace waits for the rest, once half of the members have responded.
const stragglerWait = 100 * time.Millisecond

type graceResponse struct {
	grace time.Duration
	err   error
}

// LongestGrace returns the longest DeleteGrace of the members that respond in time, all of which it asks at once.
// The local node counts as having none. If no member responds before ctx ends,
// the error has the outcome Retry.
func (s Source) LongestGrace(ctx context.Context, members []metastore.Member) (time.Duration, error) {
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	began := time.Now()
	responses := make(chan graceResponse, len(members))
	asked := 0
	for _, m := range members {
		if !m.Liveness.Dead {
			asked++
			calls.Go(func() { responses <- s.askGrace(ctx, m.Node) })
		}
	}

	var (
		longest   time.Duration
		responded int
		enough    <-chan time.Time // nil until the first response
		failure   = errors.New("all are marked dead")
	)
	for range asked {
		var r graceResponse
		select {
		case r = <-responses:
		case <-enough:
			return longest, nil
		}
		if r.err != nil {
			failure = r.err
			continue
		}

		// A member that has just died is not marked yet, and must not hold up every deletion.
		longest = max(longest, r.grace)
		responded++
		if responded == (asked+1)/2 {
			enough = time.After(max(time.Since(began), stragglerWait))
		} else if responded == 1 {
			enough = time.After(reportTimeout)
		}
	}

	// Guessing zero would make the deletion permanent. The calls changed nothing, whatever their outcome.
	if responded == 0 {
		return 0, raftlog.Retry(fmt.Errorf("no member has said for how long deleted topics are kept: %s", failure.Error()))
	}
	return longest, nil
}

func (s Source) askGrace(ctx context.Context, node storage.NodeID) graceResponse {
	if node == s.Node {
		return graceResponse{}
	}

	body, err := s.Call(ctx, node, Method, []byte(GraceRequest))
	if err != nil {
		return graceResponse{err: err}
	}
	r, err := Decode(body)
	return graceResponse{r.DeleteGrace, err}
}
