package metastore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/raftlog"
)

// A store counts as caught up only from OldestVersion on, the floor. Code that waits for
// Store.CaughtUp therefore needs no check for the features of that version.
//
// A new cluster starts at version 1, and an old directory may have any version. Every store that finds
// itself below the floor tries to raise it, because the leader may run a release that does not.

// Bounds of the pause between two attempts to raise the version.
const (
	minFloorPause = 10 * time.Millisecond
	maxFloorPause = time.Second
)

// awaitFloor waits until the local state has reached the floor, and reports false if the store
// stopped first. The state must be current, so that it has the right members.
func (s *Store) awaitFloor() bool {
	if s.ClusterVersion() >= s.config.floor {
		return true
	}
	s.gate.note(belowFloor(s.ClusterVersion(), floorSurvey{}))

	ctx, cancel := context.WithCancel(s.lifetime)
	defer cancel()
	s.running.Go(func() { s.raiseToFloor(ctx) })

	for {
		_, changed := s.Watch()
		if s.ClusterVersion() >= s.config.floor {
			return true
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// raiseToFloor proposes the floor whenever the members allow it, until ctx ends.
func (s *Store) raiseToFloor(ctx context.Context) {
	// The leader goes first, so that one entry is usually enough.
	turn := time.Now()
	if s.config.DeferFloor || !s.group.Status().Role.IsLeader() {
		turn = turn.Add(s.config.AttemptTimeout)
	}

	var pause time.Duration
	warned := false
	for n := 0; clock.Sleep(ctx, pause, nil) == nil && s.Failed() == nil; n++ {
		pause = backoff.Nth(n, minFloorPause, maxFloorPause)

		// The survey runs before this store's turn, because a silent member makes it take as long as the wait.
		survey := s.surveyFloor(ctx)
		if wait := time.Until(turn); wait > 0 && clock.Sleep(ctx, wait, nil) != nil {
			return
		}

		reason := belowFloor(s.ClusterVersion(), survey)
		s.gate.note(reason)

		switch {
		case ctx.Err() != nil:
			return
		case survey.allows(s.machine.applied().Conf):
			s.config.Logger.Info("raising the cluster version", zap.Int("version", OldestVersion), zap.Strings("silent", survey.silent))
			_, _ = s.propose(ctx, setVersion{OldestVersion}) // the next attempt follows a failure
		case len(survey.older) > 0 && !warned:
			warned = true
			s.config.Logger.Warn("this node cannot serve yet", zap.String("why", reason))
		}
	}
}

// A floorSurvey says which members support the floor.
type floorSurvey struct {
	support []raftlog.ReplicaID
	older   []string // the members that do not
	silent  []string // the members that gave no answer
}

// allows reports whether the version may be raised to the floor.
//
// A silent member does not prevent that, since it may never return. If it returns with a build that lacks
// that version, the entry stops it. A member that answers does prevent the raise: its operator may want to
// roll back, and a raise cannot be undone.
func (f floorSurvey) allows(conf raftlog.ConfState) bool {
	supports := func(r raftlog.ReplicaID) bool { return slices.Contains(f.support, r) }
	return len(f.older) == 0 && isMajority(conf.Voters, conf.VotersOutgoing, supports)
}

// belowFloor explains why a store does not serve at a version.
func belowFloor(version uint64, f floorSurvey) string {
	text := fmt.Sprintf("the cluster is at version %d, and this build needs %d", version, OldestVersion)
	switch {
	case len(f.older) > 0:
		return fmt.Sprintf("%s, which is not supported by %s: run release 0.12.0 on all members first, "+
			"with MaxVersion (-max-version) unset or at least %d", text, strings.Join(f.older, ", "), OldestVersion)
	case len(f.silent) > 0:
		return text + "; no answer from " + strings.Join(f.silent, ", ")
	}
	return text + "; it is about to be raised"
}

// floorProbe returns a request of MethodPropose that shows whether a member supports the floor, whatever
// its release. It has the newest command type of that version, so an older member fails the call with an
// *UnsupportedError. Any other responds that the command is invalid, and does not propose it.
func floorProbe() []byte {
	return encodeCommand(identified{once.NewTicket(1, 0), allocateProducer{Name: "without a token"}})
}

// surveyFloor asks all members at once, and waits for them up to AttemptTimeout.
func (s *Store) surveyFloor(ctx context.Context) (f floorSurvey) {
	ctx, cancel := clock.CancelAfter(ctx, s.config.AttemptTimeout)
	defer cancel()

	members := s.Members()
	errs := make([]error, len(members))
	var calls sync.WaitGroup
	for i, m := range members {
		if m.Node != s.config.Node {
			calls.Go(func() { _, errs[i] = s.config.Caller.Call(ctx, m.Node, MethodPropose, floorProbe()) })
		}
	}
	calls.Wait()

	for i, m := range members {
		switch {
		case errs[i] == nil:
			f.support = append(f.support, m.Replica)
		case errors.As(errs[i], new(*UnsupportedError)):
			f.older = append(f.older, m.Name)
		default:
			f.silent = append(f.silent, m.Name)
		}
	}
	return f
}
