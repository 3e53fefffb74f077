//go:build integration

package clienttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/transport"
)

// This file has the calls that need a new or damaged cluster, so each trial starts its own. Clients have none of them.

// maxClusterRequests is above the requests of RestoreAuto, which records each second that it waits.
const maxClusterRequests = 60

// These calls use no request IDs, so one cluster version suffices.
func TestAChangeOfAWholeClusterTakesEffectOnce(t *testing.T) {
	longtest.Skip(t)
	for _, c := range clusterChanges() {
		t.Run(c.name, func(t *testing.T) { tryOnNewClusters(t, c) })
	}
}

func tryOnNewClusters(t *testing.T, c change) {
	atEachRequest := func(fault string, try func(*trial, caughtRequest, *call)) {
		t.Run(fault, func(t *testing.T) {
			for nth, caught := 1, true; caught; nth++ {
				require.LessOrEqual(t, nth, maxClusterRequests)
				onNewCluster(t, c, fmt.Sprint(fault, "-", nth), func(w *trial) {
					w.prepare("-1")
					caught = w.catch(nth, func(request caughtRequest, c *call) {
						try(w, request, c)
						if w.traits&sentOnce != 0 { // so far, its unknown outcome has allowed either state
							request.deliver()
							w.True(w.inEffect())
						}
					})
					w.True(caught || nth > 1, "the call sent no request")
				})
			}
		})
	}

	atEachRequest("lost", (*trial).loseResponse)
	atEachRequest("late", (*trial).delayRequest)
	if c.traits&concurrent != 0 {
		atEachRequest("overtaken", (*trial).overtakeRequest)
	}
	if c.traits&local == 0 {
		t.Run("stale", func(t *testing.T) { onNewCluster(t, c, "stale", (*trial).missSetup) })
	}
}

func onNewCluster(t *testing.T, c change, name string, try step) {
	virtual.Test(t, func(t *testing.T) {
		w := &trial{
			Fixture:    feature.On(t, nil),
			change:     c,
			Assertions: require.New(t),
			link:       &faultyLink{caught: make(chan caughtRequest, 1)},
			ids:        c.traits&sentOnce == 0, // these calls need none to be certain
			name:       name,
		}
		defer w.explainFailure()

		w.start(w)
		time.Sleep(lag) // past the requests of the caller's own start
		try(w)
	})
}

// overtakeRequest lets another member make the same call, and get ahead while the request is on its way.
func (w *trial) overtakeRequest(request caughtRequest, c *call) {
	other := make(chan error, 1)
	go func() { other <- w.do(w, w.Ctx, w.Current()) }()
	time.Sleep(2500 * time.Millisecond) // two steps of RestoreAuto; one would equal the request
	request.deliver()
	request.fail()

	w.NoError(<-other)
	w.check(<-c.result)
}

// missSetup makes the call on a node that has yet to learn of the setup, or else of the same call on another member.
func (w *trial) missSetup() {
	w.link.lagging.Store(true)
	w.prepare("-1")
	if w.setup == nil {
		w.NoError(w.do(w, w.Ctx, w.Current()))
	}
	time.AfterFunc(lag, func() { w.link.lagging.Store(false) })

	w.NoError(w.do(w, w.Within(time.Minute), w.caller))
	w.check(nil)
}

// newCluster replaces the trial's cluster. The first member that is added to it gets the faulty link.
func (w *trial) newCluster(founders int, configure ...func(*stele.Config)) {
	w.Fixture = feature.Start(w.TB, founders, append(configure, func(cfg *stele.Config) {
		cfg.NoRebalance = true
		if cfg.Name == fmt.Sprint("node-", founders) {
			cfg.Observer = true
			w.link.Transport = cfg.Transport
			cfg.Transport = w.link
		}
	})...)
}

func (w *trial) addCaller()             { w.caller = w.Node(w.Add()) }
func (w *trial) cluster() stele.Cluster { return must(w.Current().DescribeCluster(w.Ctx)) }

// startWaitingNodes starts three nodes that have no cluster.
func (w *trial) startWaitingNodes() {
	machines := testcluster.New(testcluster.Options{Nodes: 3})
	for i := range 3 {
		cfg := machines.Config(i)
		cfg.InitialMembers = nil
		cfg.Join = []string{machines.Member(0).Addr, machines.Member(1).Addr, machines.Member(2).Addr}
		if i == 0 {
			w.link.Transport = cfg.Transport
			cfg.Transport = w.link
		}

		n := must(stele.Open(w.Ctx, cfg))
		w.Cleanup(n.Abort)
		w.waiting = append(w.waiting, n)
	}

	w.caller = w.waiting[0]
	w.Use(w.waiting[1])
}

// A passiveLearner is the transport of a node that never asks for its promotion.
type passiveLearner struct{ transport.Transport }

func (l passiveLearner) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if strings.HasPrefix(method, membership.MethodPromote) { // also the request for an early vote
		return nil, transport.ErrInterrupted
	}
	return l.Transport.Call(ctx, to, method, req)
}

func (w *trial) startVoters() {
	w.newCluster(3, func(cfg *stele.Config) { cfg.Transport = passiveLearner{cfg.Transport} })
	w.addCaller()
}

// startRecovered forces the recovery of one member of three.
func (w *trial) startRecovered() {
	configs := map[string]stele.Config{}
	w.newCluster(3, func(cfg *stele.Config) { configs[cfg.Name] = *cfg })
	for i := range 3 {
		w.Node(i).Abort() // Kill would replace the file system in configs
	}

	survivor := configs["node-0"]
	w.NoError(stele.ApplyRecovery(survivor, must(stele.PlanRecovery(must(stele.SurveyDir(survivor))))))
	w.Restart(0)
	w.WaitReady()
	w.addCaller()
	w.False(w.inEffect())
}

// fill creates a topic of two partitions, so that the caller does not lead all of a copy.
func (w *trial) fill() {
	w.Create(w.name, stele.TopicConfig{Partitions: 2})
	w.Write(w.name, 0, record("x"))
	w.Write(w.name, 1, record("x"))
}

func (w *trial) filled() bool {
	listed := slices.ContainsFunc(must(w.Current().ListTopics(w.Ctx)), func(t stele.Topic) bool { return t.Name == w.name })
	return listed && w.Text(w.name) == "x x"
}

// startQuarantined leaves the caller with the data of a deleted topic, whose name is taken again.
func (w *trial) startQuarantined() {
	w.newCluster(2, func(cfg *stele.Config) { cfg.QuarantineGrace = time.Hour })
	w.addCaller()
	w.fill()
	time.Sleep(lag) // for the caller to apply the records
	w.deleteTopic()
	w.Until("it is in quarantine", func() bool { return len(must(w.caller.Quarantine(w.Ctx))) > 0 })

	w.dir = must(w.caller.Quarantine(w.Ctx))[0].Dir
	w.Create(w.name, w.topic)
	w.Until("a healthy member leads", func() bool { return w.Current().TransferLeadership(w.Ctx, w.partition(), "node-0") == nil })
}

// loseCluster leaves a backup and an archive of a cluster with a topic and a store, and kills it.
func (w *trial) loseCluster() {
	w.newCluster(1)
	w.fill()
	w.keys(w.Current())
	must(backup.Write(w.Ctx, w.Current(), &w.file, backup.Config{}))
	w.enableArchive()
	w.Kill(0)
	time.Sleep(time.Second)
}

func (w *trial) startAfterLoss() {
	w.loseCluster()
	w.newCluster(2) // a majority of each partition, while the caller lags
	w.addCaller()
}

// startReplaced brings back a cluster whose history another has continued.
func (w *trial) startReplaced() {
	w.loseCluster()
	old := w.Fixture

	w.newCluster(1)
	w.NoError(w.restoreLatest(w.Ctx, w.Current()))
	w.enableArchive()
	w.switchTo(old)
}

// startOutdated brings back a restored cluster without a point of its own, after the old one has gone on.
func (w *trial) startOutdated() {
	w.loseCluster()
	old := w.Fixture

	w.newCluster(1)
	w.NoError(w.restoreAuto(w.Ctx, w.Current()))
	w.Kill(0)
	restored := w.Fixture

	w.Fixture = old
	w.Restart(0)
	w.WaitReady()
	w.write()
	w.enableArchive()
	w.switchTo(restored)
}

// switchTo kills the trial's cluster, notes its history, and restarts another.
func (w *trial) switchTo(other *feature.Fixture) {
	w.history = must(archive.Describe(w.Ctx, w.Current())).History
	w.Kill(0)

	w.Fixture = other
	w.Restart(0)
	w.WaitReady()
	w.addCaller()
}

func (w *trial) restoreBackup(ctx context.Context, n *stele.Node) error {
	return backup.RestoreOnce(ctx, n, backup.RestoreConfig{}, func(context.Context) ([]io.Reader, error) {
		return []io.Reader{bytes.NewReader(w.file.Bytes())}, nil
	})
}

func (w *trial) restoreLatest(ctx context.Context, n *stele.Node) error {
	return archive.RestoreOnce(ctx, n, &w.bucket, archive.Query{}, backup.RestoreConfig{})
}

func (w *trial) restoreAuto(ctx context.Context, n *stele.Node) error {
	return archive.RestoreAuto(ctx, n, &w.bucket, backup.RestoreConfig{})
}

// count notes whether a call reports that it made the change. Of two concurrent ones, either may.
func (w *trial) count(changed bool, err error) error {
	if changed {
		w.reported.Add(1)
	}
	return err
}

// restoring returns the row of a restore at start.
func restoring(name string, restore func(*trial, context.Context, *stele.Node) error) change {
	return change{
		name:   name,
		start:  (*trial).startAfterLoss,
		do:     restore,
		done:   (*trial).filled,
		undo:   (*trial).deleteTopic,
		traits: concurrent,
	}
}

func reinstating(name string, start step) change {
	return change{
		name:  name,
		start: start,
		setup: func(w *trial) { w.ErrorIs(w.restoreAuto(w.Ctx, w.Current()), archive.ErrReplaced) },
		do: func(w *trial, ctx context.Context, n *stele.Node) error {
			return w.count(archive.Reinstate(ctx, n, archive.ReinstateConfig{Discard: w.history}))
		},
		done:   func(w *trial) bool { return w.reported.Load() > 0 && w.restoreAuto(w.Ctx, w.Current()) == nil },
		traits: concurrent,
	}
}

func clusterChanges() []change {
	const stray = stele.ReplicaID(4242)

	return []change{
		{
			name:  "Node.Bootstrap",
			start: (*trial).startWaitingNodes,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.count(n.Bootstrap(ctx, stele.BootstrapOptions{}))
			},
			done: func(w *trial) bool {
				for _, n := range w.waiting {
					w.NoError(n.WaitReady(w.Ctx))
					w.Equal(w.caller.Status().ClusterID, n.Status().ClusterID)
				}
				return w.reported.Load() == 1
			},
			traits: concurrent | local, // there is no metadata yet
		},
		{
			name:  "Node.Promote",
			start: (*trial).startVoters,
			setup: func(w *trial) {
				w.Add()
				time.Sleep(3 * time.Second) // until it is eligible
				w.False(w.inEffect())
			},
			do:     func(_ *trial, ctx context.Context, n *stele.Node) error { return n.Promote(ctx, "node-4") },
			done:   func(w *trial) bool { return w.cluster().Members[4].Seat == stele.SeatVoter },
			traits: sentOnce | concurrent,
		},
		{
			name:  "Node.Forget",
			start: (*trial).startVoters,
			setup: func(w *trial) {
				group := w.Node(w.MetadataLeader()).Internals().Meta.Group()
				w.NoError(group.ChangeMembers(w.Ctx, raftlog.Change{ID: raftlog.ChangeID{1}, Learners: []stele.ReplicaID{stray}}))
				w.NoError(group.ChangeMembers(w.Ctx, raftlog.Change{ID: raftlog.ChangeID{2}, Voters: []stele.ReplicaID{stray}}))
				w.False(w.inEffect())
			},
			do:     func(_ *trial, ctx context.Context, n *stele.Node) error { return n.Forget(ctx, stray) },
			done:   func(w *trial) bool { return len(w.cluster().Strays) == 0 },
			traits: sentOnce,
		},
		{
			name:   "Node.EndHold",
			start:  (*trial).startRecovered,
			do:     func(_ *trial, ctx context.Context, n *stele.Node) error { return n.EndHold(ctx, 1) },
			done:   func(w *trial) bool { return !w.cluster().Recoveries[0].DestructionHeld },
			traits: concurrent,
		},
		{
			name:  "Node.RestoreQuarantined",
			start: (*trial).startQuarantined,
			setup: (*trial).deleteTopic,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				restored, err := n.RestoreQuarantined(ctx, stele.RestoreConfig{
					Dirs:   []string{w.dir},
					Topic:  w.name,
					Config: stele.TopicConfig{Partitions: 2},
				})
				return affirmed(restored.Records == 2, err)
			},
			done:   (*trial).filled,
			undo:   (*trial).deleteTopic,
			traits: unprovable,
		},
		restoring("backup.RestoreOnce", (*trial).restoreBackup),
		restoring("archive.RestoreOnce", (*trial).restoreLatest),
		restoring("archive.RestoreAuto", (*trial).restoreAuto),
		{
			name: "archive.RestoreAuto empty",
			start: func(w *trial) {
				w.newCluster(1)
				w.addCaller()
				w.NoError(archive.Init(w.Ctx, &w.bucket, "test"))
			},
			do:     (*trial).restoreAuto,
			done:   func(w *trial) bool { return errors.Is(w.restoreBackup(w.Ctx, w.Current()), backup.ErrNotEmpty) },
			traits: concurrent,
		},
		reinstating("archive.Reinstate", (*trial).startReplaced),
		reinstating("archive.Reinstate unarchived", (*trial).startOutdated),
		{
			name:  "archive.CheckRollback",
			start: (*trial).startAfterLoss,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return archive.CheckRollback(ctx, n, &w.bucket, archive.Point{Time: time.Now()}, "")
			},
			done: func(w *trial) bool {
				w.NoError(w.restoreBackup(w.Ctx, w.Current()))
				w.enableArchive()
				all := must(archive.Histories(w.Ctx, &w.bucket))
				return len(all) == 2 && all[0].ReplacedBy == all[1].Name
			},
			traits: concurrent,
		},
	}
}
