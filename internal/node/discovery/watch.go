package discovery

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
)

const (
	// watchInterval is how often a member looks for another cluster of its name.
	watchInterval = 30 * time.Second
	// duplicateRounds is for how many rounds it then remembers one. A name that a Dialer resolves may
	// lead to another node each time.
	duplicateRounds = 3
)

// WatchConfig connects Source.Watch to its node.
type WatchConfig struct {
	Problems *problem.List
	Failure  func() error // returns the node's permanent failure, or nil
	// OtherCluster returns those of addrs at which another cluster of the same name responds.
	OtherCluster func(ctx context.Context, addrs []string) []string
}

// Watch reports a second cluster, and a callback whose failure would keep new nodes out.
// It returns when ctx ends or the node has failed.
func (s *Source) Watch(ctx context.Context, cfg WatchConfig) {
	failing := cfg.Problems.Track(problem.DiscoveryFailing)
	defer failing.End()
	duplicate := cfg.Problems.Track(problem.ClusterDuplicated)
	defer duplicate.End()

	remember := 0
	for clock.Sleep(ctx, watchInterval, nil) == nil && cfg.Failure() == nil {
		addrs := s.Recent(ctx)
		if err := s.Err(); err != nil && s.cfg.Discover != nil { // Join may name nodes that have left long ago
			failing.Fail(problem.Subject{}, err)
		} else {
			failing.End()
		}

		if others := cfg.OtherCluster(ctx, addrs); len(others) > 0 {
			duplicate.Fail(problem.Subject{}, fmt.Errorf("the other cluster has nodes at %s", strings.Join(others, ", ")))
			remember = duplicateRounds
		} else if remember--; remember <= 0 {
			duplicate.End()
		}
	}
}
